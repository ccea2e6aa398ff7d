package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"time"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/budget"
	"chainmail/internal/syncx"
)

// Watched is a watch event: the state of a key after a change. Value has the same format as in
// Item, and is null if the key has no state.
type Watched struct {
	Name
	Value json.RawMessage `json:"value"`
}

// progressEvent is the server-sent event type with which a watch reports that it is up to date.
// For a prefix, the first such event marks the end of the keys that already existed.
const progressEvent = "progress"

// event formats w as a server-sent event. Without a key, it is a progress notification.
func (w Watched) event() event {
	if w.Key == "" {
		return event{text: []byte("event: " + progressEvent + "\ndata:\n\n")}
	}
	data, _ := json.Marshal(w) // cannot fail: Value is valid JSON from itemValue
	return event{text: fmt.Appendf(nil, "data: %s\n\n", data)}
}

// watch streams the current state of a key.
func (h *actorHandlers) watch(w http.ResponseWriter, r *http.Request) error {
	return h.follow(w, r, func(ctx context.Context, s calls.Sender, typ string) iter.Seq2[calls.PageEvent, error] {
		return calls.Watch(ctx, s, typ, r.PathValue("key"))
	})
}

// watchAll streams the current state of all keys that begin with ?prefix=.
func (h *actorHandlers) watchAll(w http.ResponseWriter, r *http.Request) error {
	memory := budget.Holder{Account: &h.long.budget.HTTPWatchers}
	defer memory.Close()
	return h.follow(w, r, func(ctx context.Context, s calls.Sender, typ string) iter.Seq2[calls.PageEvent, error] {
		return calls.WatchAll(ctx, s, typ, r.URL.Query().Get("prefix"), memory.Reserve)
	})
}

func (h *actorHandlers) follow(w http.ResponseWriter, r *http.Request,
	events func(ctx context.Context, s calls.Sender, typ string) iter.Seq2[calls.PageEvent, error],
) error {
	typ := r.PathValue("type")
	if !h.types.has(typ) {
		return h.types.unknownType(typ)
	}
	ctx, done := h.long.untilClosed(r.Context())
	defer done()
	s, detail := h.long.newStream(w), detailParam(r)
	return h.long.sendEvents(s, r, func(yield func(event, error) bool) {
		for e, err := range events(ctx, s, typ) {
			if e.Key == "" { // a progress notification
				s.reset()
			}
			out := Watched{MakeName(e.Key), json.RawMessage("null")}
			if err == nil && detail == host.WithEntries {
				err = s.awaitMemoryFor(ctx, e.State)
			}
			if err == nil && len(e.State) > 0 {
				out.Value, err = h.types.itemValue(typ, e.State, detail)
				if err != nil { // it ends the watch of a whole prefix, so the operator needs the key
					err = fmt.Errorf("key %q: %w", e.Key, err)
				}
			}
			if !yield(out.event(), cmp.Or(context.Cause(ctx), err)) {
				return
			}
		}
	})
}

// watchResumeTimeout is how long a client tries to resume a watch after losing its connection.
// It outlasts the 10 s for which nginx avoids a member that has failed.
const watchResumeTimeout = 30 * time.Second

// minHealthyWatch is how long a watch connection must last to count as healthy even without
// events. After a healthy connection, the client gets the full watchResumeTimeout to reconnect.
const minHealthyWatch = time.Second

// Watch yields the current state of a key, and then its new states. If the member stops or becomes
// unreachable, the watch continues at another one, and yields the current state again.
func (c *Client) Watch(ctx context.Context, typ, key string) iter.Seq2[Watched, error] {
	return decodeEvents[Watched](c.follow(ctx, "", func(string) string { return watchKey.At(typ, key).Path() }))
}

// WatchAll yields the current state of all keys that begin with prefix, and then their new states. After a
// lost connection it yields all states again, and the keys that were deleted meanwhile.
func (c *Client) WatchAll(ctx context.Context, typ, prefix string) iter.Seq2[Watched, error] {
	return func(yield func(Watched, error) bool) {
		path := watchPrefix.At(typ).Query(url.Values{"prefix": {prefix}}).Path()
		existing, unseen := map[string]bool{}, map[string]bool{}
		for e, err := range c.follow(ctx, "", func(string) string { return path }) {
			// A new connection sends all existing keys before its first progress event. So the keys
			// that are still unseen at that event were deleted while there was no connection.
			if e.isFirst {
				maps.Copy(unseen, existing)
			}
			var events []Watched
			if e.kind == progressEvent {
				for key := range unseen {
					events = append(events, Watched{Name: MakeName(key), Value: json.RawMessage("null")})
				}
			} else if events = make([]Watched, 1); err == nil {
				err = json.Unmarshal([]byte(e.data), &events[0])
			}
			for _, w := range events {
				delete(unseen, w.Name.String())
				existing[w.Name.String()] = true
				if string(w.Value) == "null" {
					delete(existing, w.Name.String())
				}
				if !yield(w, err) || err != nil {
					return
				}
			}
		}
	}
}

// decodeEvents decodes the data of events as JSON. It skips events without data.
func decodeEvents[T any](events iter.Seq2[sentEvent, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for e, err := range events {
			var v T
			if err == nil && (e.kind != "" || e.data == "") {
				continue
			} else if err == nil {
				err = json.Unmarshal([]byte(e.data), &v)
			}
			if !yield(v, err) || err != nil {
				return
			}
		}
	}
}

// follow yields the server-sent events of a stream until it ends, and resumes at another member if
// the connection fails. The function path returns the URL path that resumes after an event ID.
func (c *Client) follow(ctx context.Context, from string, path func(from string) string) iter.Seq2[sentEvent, error] {
	return c.reconnecting(ctx, func(yield func(sentEvent) bool) error {
		return c.watchOne(ctx, path(from), func(e sentEvent) bool {
			from = e.id
			return yield(e)
		})
	})
}

// reconnecting yields the events of connect, and calls it again for the next endpoint while it fails with an
// error that may pass. connect returns nil if the stream is complete, or if its yield returns false.
func (c *Client) reconnecting(ctx context.Context, connect func(yield func(sentEvent) bool) error) iter.Seq2[sentEvent, error] {
	return func(yield func(sentEvent, error) bool) {
		lastHealthy, fresh := time.Now(), true
		for tries := 1; ; tries++ {
			all, began := c.Endpoints(), time.Now()
			err := connect(func(e sentEvent) bool {
				lastHealthy = time.Now()
				fresh = false
				return yield(e, nil)
			})
			// The connection worked, even if no key changed. But a proxy may take seconds to refuse one.
			if time.Since(began) > minHealthyWatch && !IsFromProxy(err) {
				lastHealthy = time.Now()
			}
			switch {
			case err == nil:
				return
			case ctx.Err() != nil, !mayRetry(err, retryAlways), time.Since(lastHealthy) > watchResumeTimeout,
				c.FailFast && fresh && tries >= len(all) && !IsFromProxy(err):
				// FailFast holds only before the first event. Later, a member may just be restarting.
				// A proxy may choose another member next time.
				yield(sentEvent{}, err)
				return
			}
			if len(all) > 0 {
				c.demote(all[0])
			}
			syncx.Sleep(ctx, retryDelay)
		}
	}
}

// watchIdleTimeout is the idle timeout of a watch connection. A healthy member sends an event
// without data every 5 s as a heartbeat.
const watchIdleTimeout = 15 * time.Second

// idleTimeoutReader detects a watch connection that has gone silent. It runs the idle timer only
// during Read, so that the time the consumer spends on events does not count.
type idleTimeoutReader struct {
	io.Reader
	idle *time.Timer
}

func (r idleTimeoutReader) Read(b []byte) (int, error) {
	r.idle.Reset(watchIdleTimeout)
	defer r.idle.Stop()
	return r.Reader.Read(b)
}

// watchOne opens one watch connection and passes its events to yield until the connection fails.
// It returns nil if yield returns false, or the stream is complete.
func (c *Client) watchOne(ctx context.Context, path string, yield func(sentEvent) bool) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	idle := time.AfterFunc(watchIdleTimeout, func() { stop(fmt.Errorf("the member has sent nothing for %v", watchIdleTimeout)) })
	defer idle.Stop()
	body, err := c.Stream(ctx, path)
	if err != nil && ctx.Err() != nil {
		// A watch changes nothing, so it is safe to repeat. errNotSent makes follow do so.
		return &errNotSent{context.Cause(ctx)}
	}
	if err != nil {
		return err
	}
	defer body.Close()
	for in, isFirst := bufio.NewReader(idleTimeoutReader{body, idle}), true; ; isFirst = false {
		e, err := readEvent(in)
		e.isFirst = isFirst
		switch {
		case err != nil:
			return &errNotSent{fmt.Errorf("the stream of events has ended: %w", cmp.Or(context.Cause(ctx), err))}
		case e.kind == "problem":
			return e.problem()
		case e.kind == "end" || !yield(e):
			return nil
		}
	}
}
