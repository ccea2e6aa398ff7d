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

	"chainmail"
	"chainmail/actor"
)

// lastEventHeader carries the token with which a browser continues a feed.
const lastEventHeader = "Last-Event-ID"

// Watched is the state of a key after a change. The value is as in Item, and null if there is none.
type Watched struct {
	Name
	Token string          `json:"token"` // to continue after this change; "" if the present states of many keys are not complete yet
	Value json.RawMessage `json:"value"`
}

// event returns the server-sent event. Without a key it has no data, and browsers only note its token.
func (w Watched) event() string {
	if w.Key == "" {
		return fmt.Sprintf("id: %s\n\n", w.Token)
	}
	text, _ := json.Marshal(w) // an error would be in Value, which itemValue has encoded
	return fmt.Sprintf("id: %s\ndata: %s\n\n", w.Token, text)
}

// watch answers with the state of a key after each change. It continues after ?from=, or after the
// last event that a browser has got.
func (s *Server) watch(w http.ResponseWriter, r *http.Request) error {
	return s.follow(w, r, func(ctx context.Context, typ, from string) iter.Seq2[actor.Event[map[string][]byte], error] {
		return actor.WatchPages(ctx, s.node, typ, r.PathValue("key"), from)
	})
}

// watchAll is watch for all keys that begin with ?prefix=.
func (s *Server) watchAll(w http.ResponseWriter, r *http.Request) error {
	return s.follow(w, r, func(ctx context.Context, typ, from string) iter.Seq2[actor.Event[map[string][]byte], error] {
		return actor.WatchAllPages(ctx, s.node, typ, r.URL.Query().Get("prefix"), from)
	})
}

func (s *Server) follow(w http.ResponseWriter, r *http.Request, events func(ctx context.Context, typ, from string) iter.Seq2[actor.Event[map[string][]byte], error]) error {
	typ := r.PathValue("type")
	if methods[typ] == nil && s.types[typ] == nil {
		return s.unknownType(typ)
	}
	ctx, done := context.WithCancelCause(r.Context())
	defer done(nil)
	go func() {
		select {
		case <-s.closed:
			done(s.stopping())
		case <-ctx.Done():
		}
	}()
	from := cmp.Or(r.Header.Get(lastEventHeader), r.URL.Query().Get("from"))
	return s.feed(w, r, func(yield func(string, error) bool) {
		for e, err := range events(ctx, typ, from) {
			out := Watched{MakeName(e.Key), e.Token, json.RawMessage("null")}
			if err == nil && !e.Deleted {
				out.Value, err = s.itemValue(typ, chainmail.Item{Pages: e.State})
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

// watchResumeTimeout is how long a client tries to continue after it has lost its member.
const watchResumeTimeout = 10 * time.Second

// watchLasted is how long an attempt must take so that watchResumeTimeout begins again.
const watchLasted = time.Second

// Watch returns the state of a key now and after each change. With the token of a change, it
// continues after that change. If a member stops or is lost, it continues at another one.
func (c *Client) Watch(ctx context.Context, typ, key, from string) iter.Seq2[Watched, error] {
	return c.follow(ctx, from, func(from string) string { return WatchPath(typ, key, from) })
}

// WatchAll is Watch for all keys that begin with a prefix.
func (c *Client) WatchAll(ctx context.Context, typ, prefix, from string) iter.Seq2[Watched, error] {
	return c.follow(ctx, from, func(from string) string { return WatchAllPath(typ, prefix, from) })
}

func (c *Client) follow(ctx context.Context, from string, path func(from string) string) iter.Seq2[Watched, error] {
	return func(yield func(Watched, error) bool) {
		lost, fresh := time.Now(), true
		for tries := 1; ; tries++ {
			all, began := append(c.Endpoints(), ""), time.Now()
			err := c.watchOne(ctx, path(from), func(w Watched) bool {
				from, lost, fresh = w.Token, time.Now(), false
				return w.Key == "" || yield(w, nil)
			})
			if time.Since(began) > watchLasted { // the keys were only quiet
				lost = time.Now()
			}
			switch {
			case err == nil:
				return
			case !fresh && from == "": // a new beginning would repeat them
				yield(Watched{}, fmt.Errorf("the present states are incomplete, so watch again: %w", err))
				return
			case ctx.Err() != nil, !mayRetry(err, true), time.Since(lost) > watchResumeTimeout, c.Hasty && fresh && tries >= len(all)-1:
				yield(Watched{}, err)
				return
			}
			c.failed(all[0])
			select {
			case <-time.After(retryPause):
			case <-ctx.Done():
			}
		}
	}
}

// watchSilence is how long a member may send nothing. It repeats the token every 5 s.
const watchSilence = 15 * time.Second

// timed lets a timer run only while it waits for bytes, and not while they are being used.
type timed struct {
	io.Reader
	silence *time.Timer
}

func (r timed) Read(b []byte) (int, error) {
	r.silence.Reset(watchSilence)
	defer r.silence.Stop()
	return r.Reader.Read(b)
}

// watchOne passes on the events of one member. It returns nil if yield has returned false.
func (c *Client) watchOne(ctx context.Context, path string, yield func(Watched) bool) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	silence := time.AfterFunc(watchSilence, func() { stop(fmt.Errorf("the member has sent nothing for %v", watchSilence)) })
	defer silence.Stop()
	body, err := c.Stream(ctx, path)
	if err != nil && ctx.Err() != nil {
		return &errNotSent{context.Cause(ctx)}
	}
	if err != nil {
		return err
	}
	defer body.Close()
	for in := bufio.NewReader(timed{body, silence}); ; {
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
