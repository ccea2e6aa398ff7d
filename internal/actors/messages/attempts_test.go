package messages

import (
	"testing"

	"chainmail/engine/protocol"
)

// Each letter is a process in which an attempt begins. A full stop ends an attempt with a panic.
func TestInterruptedAttemptCountsUnlessItsProcessRunsAgain(t *testing.T) {
	for processes, wantGivenUp := range map[string]bool{
		"aaaaaa": false, "ababab": false, "abcabcbac": false, "abc": false, "abcd": true,
		"abacd": true, "a.a.aa": false, "a.a.ab": true, "a.abab": false,
	} {
		var a Attempts
		isGivenUp := false
		for _, process := range processes {
			if process == '.' {
				a.end(&protocol.Executed{}, Failed, 0)
			} else if a.begin(&protocol.Execute{}, uint64(process), "pay") != nil {
				isGivenUp = true
			}
		}
		if isGivenUp != wantGivenUp {
			t.Errorf("%s: got given up %t, want %t", processes, isGivenUp, wantGivenUp)
		}
	}
}
