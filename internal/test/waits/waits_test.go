package waits

import (
	"testing"

	"chainmail/internal/test/testenv"
)

// TestChangeWaits checks that no call fails or waits long during a planned event.
func TestChangeWaits(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, s := range testenv.Sample(t, Settings) {
		for _, e := range Events {
			t.Run(s.Name+"/"+e.Name, func(t *testing.T) { checkWaits(t, s, e) })
		}
	}
}

// TestRestartWaits is the cheap part of TestChangeWaits. A restart moves no copies, so few keys are enough.
func TestRestartWaits(t *testing.T) {
	testenv.SkipIfShort(t)
	s := Settings[0]
	s.ColdKeys = 1500
	checkWaits(t, s, restartLeader)
}

func checkWaits(t *testing.T, s Setting, e Event) {
	t.Helper()
	testenv.VirtualTime(t, func(t *testing.T) {
		r := Measure(t, s, e, testenv.Seed(t))
		t.Logf("before: %s; during: %s", r.Before, r.During)
		if r.Before.Err != nil || r.During.Err != nil {
			t.Errorf("got the errors %v before the event and %v during it, want none", r.Before.Err, r.During.Err)
		}
		if r.During.P99 > r.MaxP99 || r.During.Longest > r.MaxLongest {
			t.Errorf("got %s, want at most %s and %s", r.During, r.MaxP99, r.MaxLongest)
		}
	})
}
