package messages

import (
	"crypto/rand"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// A client wraps its own calls, and the key that records a call has no size limit.
func TestUnwrapCallBoundsAttempt(t *testing.T) {
	for attempt, want := range map[string]bool{rand.Text(): true, strings.Repeat("x", maxAttemptBytes+1): false} {
		q := WrapCall(&protocol.Request{Key: protocol.Key{Type: "kv", Name: "k"}, Method: "put"}, "id", attempt, nil)
		if _, ok := UnwrapCall(&q); ok != want {
			t.Errorf("an attempt of %d bytes: got %t, want %t", len(attempt), ok, want)
		}
	}
}

func TestUnwrapCallBoundsFingerprint(t *testing.T) {
	for fields, want := range map[int]bool{MaxFields: true, MaxFields + 1: false} {
		q := WrapCall(&protocol.Request{Method: "put"}, "id", "", &Fingerprint{Fields: make([]Field, fields)})
		if _, ok := UnwrapCall(&q); ok != want {
			t.Errorf("%d fields: got %t, want %t", fields, ok, want)
		}
	}
}
