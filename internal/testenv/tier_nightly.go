//go:build nightly && !soak

package testenv

// Nightly and Soak report whether the build tags select these tiers. Soak implies Nightly.
const Nightly, Soak = true, false
