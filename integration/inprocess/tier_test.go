package inprocess

import "chainmail/internal/test/testenv"

// casesOfTier returns the cases that a test runs: all in the nightly tier, and otherwise the first half.
// The race detector gets only the first case, because it needs the code to run just once.
func casesOfTier[T any](cases ...T) []T {
	switch {
	case testenv.Nightly:
		return cases
	case testenv.Race:
		return cases[:1]
	}
	return cases[:(len(cases)+1)/2]
}
