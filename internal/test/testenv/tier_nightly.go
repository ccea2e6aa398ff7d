//go:build nightly && !soak

package testenv

// These report whether the build tags select a tier. Each implies those before it.
const Integration, Nightly, Soak = true, true, false
