package host

import (
	"context"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
)

// Feed tells a Host how to publish each change of an actor type to a change feed.
type Feed struct {
	Source string // the name of the actor type whose changes it has
	// Message returns the message for one change. pages is the state after it, and is empty after a delete.
	Message func(key, stamp string, pages map[string][]byte) messages.Message
	// Partition returns the key that has the events of a key of Source.
	Partition func(key string) protocol.Key
}

// addChangeMessages adds to a write what tells others about it: durable messages for change feeds, for
// releasing values of unique indexes, and for the segments of logs.
func (h *Host) addChangeMessages(e *protocol.Execute, x *protocol.Executed) {
	if len(x.Changes) == 0 {
		return
	}
	var all []messages.Message
	x.Changes, all = logs.Maintain(e, x.Changes, h.Now)
	all = append(all, h.releases(e, x.Changes)...)
	// The saved feeds of a new cluster have this change already, or the key's saved messages do.
	isInFeeds := e.Method == protocol.RestoreMethod && !e.State.HasState() && h.placement().Delivery.AwaitsRestore()
	if feeds := h.feeds[e.Key.Type]; len(feeds) > 0 && !isInFeeds {
		if pages, hasChanged := kinds.WatchedAfter(e, x); hasChanged {
			if mark, exists := e.State.Data(protocol.ErasedPage); exists && len(pages) > 0 {
				pages[protocol.ErasedPage] = mark // a restore of the feed can then tell that the event is newer
			}
			for _, feed := range feeds {
				all = append(all, feed.Message(e.Key.Name, e.Next.String(), pages))
			}
		}
	}
	if len(all) > 0 {
		x.Changes = messages.AppendSent(e, h.env(nil), x.Changes, all)
	}
}

// runWatch handles a message from a watcher, wrapped in the Incoming interceptors.
func (h *Host) runWatch(ctx context.Context, e *protocol.Execute, removals *kinds.Removals) (x *protocol.Executed) {
	err := h.intercept(ctx, &e.Request, func() error {
		x = removals.RunWatch(e)
		return nil
	})
	if err != nil {
		return refused(e, err)
	}
	return x
}

// Intercept applies the member's incoming interceptors to a request that no actor runs, such as a listing of keys.
// f answers the request. The result describes the error, and is the zero value if there is none.
func (h *Host) Intercept(q *protocol.Request, f func() error) protocol.Result {
	e := &protocol.Execute{Request: *q}
	if err := h.intercept(h.incomingContext(e), q, f); err != nil {
		x := refused(e, err)
		return protocol.Result{Code: protocol.CodeApp, AppCode: x.AppCode, Text: x.Text, Body: x.Body}
	}
	return protocol.Result{}
}

func (h *Host) intercept(ctx context.Context, q *protocol.Request, f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = protocol.Errorf(protocol.AppPanic, "%s of %s panicked: %v", calls.Called(q).Method, q.Key, p)
		}
	}()
	return calls.Intercept(ctx, h.cfg.Incoming, q, func(context.Context) error { return f() })
}
