package host

import (
	"context"
	"reflect"
	"testing"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
)

// Messages run at the same time on several workers, so none may lock the whole Host exclusively.
func TestMessagesShareTheLock(t *testing.T) {
	d := &Type{Name: "app", State: reflect.TypeFor[struct{ N int }]()}
	d.Init()
	d.Define(&Method{Name: "add", Message: reflect.TypeFor[int](), Answer: reflect.TypeFor[int](),
		Handle: func(context.Context, any, []byte) ([]byte, error) { return nil, nil }}, true)
	h := New(Config{Types: []*Type{d}, Caller: &calls.Caller{Self: "m", Placements: emptyPlacement{}}})
	defer h.Close()
	h.closing.RLock()
	defer h.closing.RUnlock()
	for id, typ := range []string{"counter", "app"} {
		q := protocol.Request{Key: protocol.Key{Type: typ, Name: "k"}, Method: "add", Body: make([]byte, 8), RequestID: "id"}
		done := make(chan *protocol.Executed, 1)
		finish := func(x *protocol.Executed) {
			h.Ended(&protocol.Ended{Activation: uint64(id), Key: q.Key})
			done <- x
		}
		go func() {
			if x := h.Run(&protocol.Execute{Activation: uint64(id), First: true, Request: q}, finish); x != nil {
				finish(x)
			}
		}()
		select {
		case x := <-done:
			if x.AppCode != 0 || len(x.Changes) != 2 {
				t.Errorf("%s: got %+v, want the new state and the request", typ, x)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("%s: the message waits for a reader of the lock", typ)
		}
	}
}

type emptyPlacement struct{}

func (emptyPlacement) Placement() *membership.Placement { return new(membership.Placement) }
