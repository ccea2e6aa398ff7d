package host

import (
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/calls"
)

// Messages of built-in types run at the same time on several workers. A key with a small
// dedup table only reads what the Host's lock guards, so its messages do not wait for other readers.
func TestBuiltinKeysShareTheLock(t *testing.T) {
	h := New(Config{Caller: &calls.Caller{Self: "m"}})
	defer h.Close()
	h.mu.RLock()
	defer h.mu.RUnlock()
	done := make(chan *protocol.Executed, 1)
	go func() {
		q := protocol.Request{Key: protocol.Key{Type: "counter", Name: "k"}, Method: "add", Body: make([]byte, 8), RequestID: "id"}
		done <- h.Run(&protocol.Execute{Activation: 1, First: true, Request: q}, nil)
	}()
	select {
	case x := <-done:
		if x.AppCode != 0 || len(x.Changes) != 2 {
			t.Errorf("the message gives %+v; want the new value and the request", x)
		}
	case <-time.After(30 * time.Second):
		t.Error("the message waits for a reader of the lock")
	}
}
