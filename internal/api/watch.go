package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net/http"
	"time"

	"chainmail/admin"
	"chainmail/internal/calls"
)

// lastEventHeader is the header in which a browser sends its resume token when it reconnects.
const lastEventHeader = "Last-Event-ID"

// Watched is a watch event: the state of a key after a change. Value has the same format as in
// Item, and is null if the key has no state.
type Watched struct {
	Name
	Token string          `json:"token"` // resume token; "" while a prefix watch is still sending the initial states
	Value json.RawMessage `json:"value"`
}

// event formats w as a server-sent event. A progress notification, which has no key, has no data
// either, so browsers only record its resume token.
func (w Watched) event() string {
	if w.Key == "" {
		return fmt.Sprintf("id: %s\n\n", w.Token)
	}
	text, _ := json.Marshal(w) // cannot fail: Value is valid JSON from itemValue
	return fmt.Sprintf("id: %s\ndata: %s\n\n", w.Token, text)
}

// watch streams the state of a key after each change. It resumes after the token in the
// Last-Event-ID header, or else after the one in ?from=.
func (h *actorHandlers) watch(w http.ResponseWriter, r *http.Request) error {
	return h.follow(w, r, func(ctx context.Context, typ, from string) iter.Seq2[calls.PageEvent, error] {
		return calls.Watch(ctx, calls.Of(h.node), typ, r.PathValue("key"), from)
	})
}

// watchAll is like watch, for all keys that begin with ?prefix=.
func (h *actorHandlers) watchAll(w http.ResponseWriter, r *http.Request) error {
	return h.follow(w, r, func(ctx context.Context, typ, from string) iter.Seq2[calls.PageEvent, error] {
		return calls.WatchAll(ctx, calls.Of(h.node), typ, r.URL.Query().Get("prefix"), from)
	})
}

func (h *actorHandlers) follow(w http.ResponseWriter, r *http.Request,
	events func(ctx context.Context, typ, from string) iter.Seq2[calls.PageEvent, error],
) error {
	typ := r.PathValue("type")
	if !h.types.has(typ) {
		return h.types.unknownType(typ)
	}
	ctx, done := context.WithCancelCause(r.Context())
	defer done(nil)
	go func() {
		select {
		case <-h.long.closed:
			done(h.long.stopping())
		case <-ctx.Done():
		}
	}()
	from := cmp.Or(r.Header.Get(lastEventHeader), r.URL.Query().Get("from"))
	return h.long.sendEvents(w, r, func(yield func(string, error) bool) {
		for e, err := range events(ctx, typ, from) {
			out := Watched{MakeName(e.Key), e.Token, json.RawMessage("null")}
			if err == nil && !e.Deleted {
				out.Value, err = h.types.itemValue(typ, admin.Item{Pages: e.State})
			}
			if ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			if !yield(out.event(), err) {
				return
			}
		}
	})
}

// watchResumeTimeout is how long a client tries to resume a watch after losing its connection.
const watchResumeTimeout = 10 * time.Second

// minHealthyWatch is how long a connection must last to count as successful even without events. A
// successful connection restarts watchResumeTimeout.
const minHealthyWatch = time.Second

// Watch yields the current state of a key, and then its state after each change. If from is a
// resume token, it starts after that change instead. If the member stops or becomes unreachable,
// the watch resumes at another one.
func (c *Client) Watch(ctx context.Context, typ, key, from string) iter.Seq2[Watched, error] {
	return c.follow(ctx, from, func(from string) string { return WatchPath(typ, key, from) })
}

// WatchAll is like Watch, for all keys that begin with prefix.
func (c *Client) WatchAll(ctx context.Context, typ, prefix, from string) iter.Seq2[Watched, error] {
	return c.follow(ctx, from, func(from string) string { return WatchAllPath(typ, prefix, from) })
}

func (c *Client) follow(ctx context.Context, from string, path func(from string) string) iter.Seq2[Watched, error] {
	return func(yield func(Watched, error) bool) {
		lastHealthy, fresh := time.Now(), true
		for tries := 1; ; tries++ {
			all, began := c.Endpoints(), time.Now()
			err := c.watchOne(ctx, path(from), func(w Watched) bool {
				from, lastHealthy, fresh = w.Token, time.Now(), false
				return w.Key == "" || yield(w, nil)
			})
			if time.Since(began) > minHealthyWatch { // the connection worked, even if no key changed
				lastHealthy = time.Now()
			}
			switch {
			case err == nil:
				return
			case !fresh && from == "": // no resume token yet; starting over would repeat the initial states
				yield(Watched{}, fmt.Errorf("the present states are incomplete, so watch again: %w", err))
				return
			case ctx.Err() != nil, !mayRetry(err, true), time.Since(lastHealthy) > watchResumeTimeout,
				c.FailFast && fresh && tries >= len(all):
				yield(Watched{}, err)
				return
			}
			if len(all) > 0 {
				c.demote(all[0])
			}
			select {
			case <-time.After(retryDelay):
			case <-ctx.Done():
			}
		}
	}
}

// watchIdleTimeout is the idle timeout of a watch connection. A healthy member resends the resume
// token every 5 s as a heartbeat.
const watchIdleTimeout = 15 * time.Second

// idleTimeoutReader is a reader that runs the idle timer only during Read, so that the time the
// consumer spends on events does not count toward watchIdleTimeout.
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
// It returns nil if yield returns false.
func (c *Client) watchOne(ctx context.Context, path string, yield func(Watched) bool) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	idle := time.AfterFunc(watchIdleTimeout, func() { stop(fmt.Errorf("the member has sent nothing for %v", watchIdleTimeout)) })
	defer idle.Stop()
	body, err := c.Stream(ctx, path)
	if err != nil && ctx.Err() != nil {
		return &errNotSent{context.Cause(ctx)}
	}
	if err != nil {
		return err
	}
	defer body.Close()
	for in := bufio.NewReader(idleTimeoutReader{body, idle}); ; {
		e, err := readEvent(in)
		w := Watched{Token: e.id}
		switch {
		case err != nil:
			return &errNotSent{fmt.Errorf("the stream of events has ended: %w", cmp.Or(context.Cause(ctx), err))}
		case e.kind == "problem":
			return e.problem()
		case e.kind != "":
			continue
		case e.data != "":
			if err := json.Unmarshal([]byte(e.data), &w); err != nil {
				return err
			}
		}
		if !yield(w) {
			return nil
		}
	}
}
