package actor

import (
	"context"
	"fmt"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/feeds"
)

// record keeps the changes of a message for those who watch its key.
func (h *Host) record(e *core.Execute, x *core.Executed) {
	if kinds.Record(e, x) {
		h.cfg.Feeds.Tell(e.Key.Name, e.Feeds)
	}
}

// runFeed is Run for the keys of package feeds.
func (h *Host) runFeed(e *core.Execute, done func(*core.Executed)) *core.Executed {
	if !feeds.ForRegistry(&e.Request) {
		return h.watched(h.received(e), e)
	}
	h.wg.Go(func() { done(h.watched(h.received(e), e)) })
	return nil
}

// watched answers a watcher or a feed, inside of the interceptors.
func (h *Host) watched(ctx context.Context, e *core.Execute) (x *core.Executed) {
	defer func() {
		if p := recover(); p != nil {
			x = failed(e, &Error{CodePanic, fmt.Sprintf("watch of %s panicked: %v", e.Key, p)})
		}
	}()
	err := Intercept(ctx, h.cfg.Incoming, &e.Request, func(context.Context) (err error) {
		switch {
		case e.Key.Type == core.FeedType:
			x, err = h.cfg.Feeds.Run(e)
		case e.Method == core.OutboxMethod:
			var due bool
			if x, due = kinds.RunOutbox(e); due {
				h.cfg.Feeds.Tell(e.Key.Name, e.Feeds)
			}
		default:
			x = kinds.RunWatch(e)
		}
		return err
	})
	if err != nil {
		if x = failed(e, err); h.cfg.Class != nil {
			x.Body = []byte(h.cfg.Class(err, false))
		}
	}
	return x
}
