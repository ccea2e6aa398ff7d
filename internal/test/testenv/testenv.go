package testenv

import (
	"cmp"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"
)

// CheckRealTime reports whether a test may assert how much real time has elapsed. It is set only by
// make realtime, which runs the tests that name it, one at a time. Assertions on virtual time do not
// need it. Neither do generous timeouts that only end a hanging test.
var CheckRealTime = os.Getenv("CHAINMAIL_REAL_TIME") != ""

// SkipUnlessRealTime skips a test that only measures real time, except in make realtime.
func SkipUnlessRealTime(t testing.TB) {
	t.Helper()
	if !CheckRealTime {
		t.Skip("measures real time; see make realtime")
	}
}

// SkipIfShort skips a test under -short, because it is too slow for make test. The merge gate
// still runs it.
func SkipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("too slow for -short")
	}
}

// SkipUnlessIntegration skips a test of package integration in make test and in the merge gate.
// make integration runs it, so it must need neither root nor another program.
func SkipUnlessIntegration(t testing.TB) {
	t.Helper()
	if !Integration {
		t.Skip("needs -tags integration")
	}
}

// SkipUnlessNightly skips a test except in nightly and soak runs. Use it if the test is too slow
// for the merge gate, or needs root.
func SkipUnlessNightly(t testing.TB) {
	t.Helper()
	if !Nightly {
		t.Skip("needs -tags nightly")
	}
}

// SkipUnlessSoak skips a test except in soak runs. Use it if the test does not fit the budget of
// its nightly step.
func SkipUnlessSoak(t testing.TB) {
	t.Helper()
	if !Soak {
		t.Skip("needs -tags soak")
	}
}

// SkipIfRace skips a test that takes minutes with the race detector, except in the soak tier.
func SkipIfRace(t testing.TB) {
	t.Helper()
	if Race && !Soak {
		t.Skip("too slow with the race detector")
	}
}

// ByTier selects a value, such as an iteration count, by the current test tier. The soak tier gets
// the nightly value. Flags must have been parsed.
func ByTier[T any](short, gate, nightly T) T {
	switch {
	case testing.Short():
		return short
	case Nightly:
		return nightly
	}
	return gate
}

// Size returns the size of a test in the soak tier, and otherwise the one that fits the nightly budget.
func Size[T any](nightly, soak T) T {
	if Soak {
		return soak
	}
	return nightly
}

// Sample returns all cases in the soak tier, and otherwise one that the seed draws. Use it if each takes minutes.
func Sample[T any](t testing.TB, cases []T) []T {
	i := rand.New(rand.NewPCG(Seed(t), 0)).IntN(len(cases))
	return Size(cases[i:i+1], cases)
}

// Seed returns the seed for a random test, and logs it. It is 1, unless the environment variable
// CHAINMAIL_SEED has another one. make nightly and make soak set it to a new value for each run.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("CHAINMAIL_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("CHAINMAIL_SEED: %v", err)
	}
	t.Logf("CHAINMAIL_SEED=%d", seed)
	return seed
}

// Program returns the path of an external program that a test needs. It skips the test except in
// nightly and soak runs. See [MissingProgram] for a program that is not installed.
func Program(t testing.TB, name string) string {
	t.Helper()
	SkipUnlessNightly(t)
	path, err := exec.LookPath(name)
	if err != nil {
		MissingProgram(t, name)
	}
	return path
}

// MissingProgram skips a test because a program is not installed. If the environment variable CI is
// set, as in make nightly, the test fails instead.
func MissingProgram(t testing.TB, name string) {
	t.Helper()
	end := t.Skipf
	if os.Getenv("CI") != "" {
		end = t.Fatalf
	}
	end("%s is not installed; run: .ci/install nightly", name)
}
