package engine

import (
	"fmt"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// A member that prepares one key without pause is stopped until the next second. Meanwhile other
// members can prepare the key, and it can prepare other keys.
func TestPreparesOfOneKey(t *testing.T) {
	e := newGroup().start(t, "a", nil)
	prepare := func(by, key string) bool {
		return len(e.Deliver([]protocol.Message{{From: by, To: "a",
			Body: &protocol.Prepare{Key: protocol.Key{Type: "t", Name: key}}}}, false)) == 0
	}
	maximum := maxPreparesPerSecond
	taken := 0
	for ; prepare("b", "k"); taken++ {
		if taken > 100*maximum {
			t.Fatal("the Prepares of one key have no limit")
		}
	}
	if taken < maximum {
		t.Errorf("%d Prepares of one key were taken, want %d", taken, maximum)
	}
	if !prepare("c", "k") || !prepare("b", "other") {
		t.Error("another member or key is refused too")
	}
	again := []protocol.Message{{From: "b", To: "a", Body: &protocol.Prepare{Key: protocol.Key{Type: "t", Name: "k"}}},
		{From: "b", To: "a", Body: &protocol.Confirm{}}}
	if len(e.Deliver(again, false)) == len(again) {
		t.Error("what came with a refused Prepare is refused too")
	}
	if _, prepares := e.Refused(); prepares != 2 {
		t.Errorf("%d refusals are counted, want 2", prepares)
	}
	if !e.prepares.take("b", protocol.Key{Type: "t", Name: "k"}, e.Now().Add(time.Second)) {
		t.Error("the key is still refused in the next second")
	}
}

// The new owner of a million keys may prepare all of them in the same second.
func TestPreparesOfManyKeys(t *testing.T) {
	p := newPrepares()
	for i := range 1_000_000 {
		if !p.take("b", protocol.Key{Type: "t", Name: fmt.Sprint(i)}, 0) {
			t.Fatalf("the Prepare of key %d is refused", i)
		}
	}
}
