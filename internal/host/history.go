package host

import (
	"context"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
	"chainmail/internal/calls"
	"chainmail/internal/feeds"
)

// record adds a message's changes to the key's watch history and to its outbox for feeds, and
// notifies the feeds if necessary.
func (h *Host) record(e *core.Execute, x *core.Executed) {
	if kinds.Record(e, x) {
		h.cfg.Feeds.Tell(e.Key.Name, e.Feeds)
	}
}

// runFeed implements Run for keys of core.FeedType. Messages for a watch registry get their own
// goroutine, because they wait for other members.
func (h *Host) runFeed(e *core.Execute, done func(*core.Executed)) *core.Executed {
	if !feeds.ForRegistry(&e.Request) {
		return h.runWatch(h.incomingContext(e), e)
	}
	h.wg.Go(func() { done(h.runWatch(h.incomingContext(e), e)) })
	return nil
}

// runWatch handles a message from a watcher or a feed, wrapped in the Incoming interceptors.
func (h *Host) runWatch(ctx context.Context, e *core.Execute) (x *core.Executed) {
	defer func() {
		if p := recover(); p != nil {
			x = failed(e, core.Errorf(core.AppPanic, "watch of %s panicked: %v", e.Key, p))
		}
	}()
	err := calls.Intercept(ctx, h.cfg.Incoming, &e.Request, func(context.Context) (err error) {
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
		return refused(e, err)
	}
	return x
}
