package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
)

// countType counts in streams.
var (
	countType = actor.NewType("count", actor.Options[struct{}]{Errors: map[uint16]error{1: errAway}})
	errAway   = errors.New("the counter is away")
)

// upTo ends with an error if the limit is above 5.
type upTo struct {
	Limit int `json:"limit"`
}

func init() {
	count := func(limit int) iter.Seq2[upTo, error] {
		return func(yield func(upTo, error) bool) {
			for i := range min(limit, 5) {
				if !yield(upTo{i + 1}, nil) {
					return
				}
			}
			if limit > 5 {
				yield(upTo{}, errAway)
			}
		}
	}
	actor.Stream(countType, "three", func(context.Context, *struct{}, actor.None) iter.Seq2[upTo, error] { return count(3) })
	actor.Stream(countType, "up", func(_ context.Context, _ *struct{}, to upTo) iter.Seq2[upTo, error] { return count(to.Limit) })
	actor.Collect(countType, "sum", func(_ context.Context, _ *struct{}, in iter.Seq2[int, error]) (n int, err error) {
		for x, err := range in {
			if err != nil {
				return 0, err
			}
			n += x
		}
		return n, nil
	})
}

// Streams of actors are sent as server-sent events. Errors before the first element are ordinary
// answers, and later ones are the last event.
func TestStreams(t *testing.T) {
	h := serve(t, NewServer(ownTypes(t), Options{}))
	for _, x := range []struct {
		verb, path, body string
		status           int
		want             string
	}{
		{"GET", "three", "", 200, "data: {\"limit\":1}\n\ndata: {\"limit\":2}\n\ndata: {\"limit\":3}\n\nevent: end\ndata:\n\n"},
		{"POST", "up", `{"limit":1}`, 200, "data: {\"limit\":1}\n\nevent: end\ndata:\n\n"},
		{"POST", "up", `{"limit":0}`, 200, "event: end\ndata:\n\n"},
		{"POST", "up", `{"limit":6}`, 200,
			"data: {\"limit\":5}\n\nevent: problem\ndata: {\"type\":\"urn:chainmail:problem:handler-failed\""},
		{"POST", "up", `{"most":6}`, 400, `unknown field \"most\"`},
		{"POST", "up", `{"limit":1`, 400, `the body is not valid JSON`},
		{"POST", "sum", `[1]`, 422, "its methods are"},
	} {
		r, err := http.NewRequestWithContext(t.Context(), x.verb, h.URL+"/v1/actors/count/k/"+x.path, strings.NewReader(x.body))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != x.status || !strings.Contains(string(got), x.want) {
			t.Errorf("%s %s %s: %d %v\n%s\nwant %d with\n%s", x.verb, x.path, x.body, resp.StatusCode, err, got, x.status, x.want)
		}
		if stream := resp.Header.Get("Content-Type") == "text/event-stream"; stream != (x.status == 200) {
			t.Errorf("%s %s %s is answered in %s", x.verb, x.path, x.body, resp.Header.Get("Content-Type"))
		}
	}
}

// TestStreamOfClosingServer checks that a caller does not take the elements so far for the whole
// stream.
func TestStreamOfClosingServer(t *testing.T) {
	s := NewServer(ownTypes(t), Options{})
	s.Close()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "http://localhost/v1/actors/count/k/three", nil))
	got := w.Body.String()
	if !strings.HasPrefix(got, "data: {\"limit\":1}\n\nevent: problem\n") || !strings.Contains(got, `"code":"closed"`) {
		t.Errorf("the stream is\n%s", got)
	}
}

// TestWatchAll watches all values with a prefix: those that are there, and a new one.
func TestWatchAll(t *testing.T) {
	n := ownTypes(t)
	c := NewClient([]string{serve(t, NewServer(n, Options{})).URL}, "", nil)
	defer c.Close()
	ctx, got := t.Context(), ""
	for _, key := range []string{"b", "a/1", "a/2"} {
		if _, err := c.Put(ctx, key, []byte(key)); err != nil {
			t.Fatal(err)
		}
	}
	for e, err := range c.WatchAll(ctx, "kv", "a/") {
		if err != nil {
			t.Fatal(err)
		}
		if got += fmt.Sprintf("%s %s, ", e.Key, e.Value); e.Key == "a/3" {
			break
		}
		if e.Key == "a/2" {
			if _, err := c.Put(ctx, "a/3", []byte("new")); err != nil {
				t.Fatal(err)
			}
		}
	}
	if want := `a/1 {"value":"a/1"}, a/2 {"value":"a/2"}, a/3 {"value":"new"}, `; got != want {
		t.Errorf("the events are %s\nwant %s", got, want)
	}
}

// A member remembers the keys of its HTTP watchers, within a budget that it gets back. One watcher gets half.
func TestWatchAllHasABudget(t *testing.T) {
	n := devNode(t)
	s := NewServer(n, Options{})
	s.long.views.maximum = func() int64 { return 1000 }
	for i := range 20 {
		if _, err := n.KV().Put(t.Context(), fmt.Sprint(i), nil); err != nil {
			t.Fatal(err)
		}
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost"+watchPrefix.At("kv").Path(), nil))
	got, used := w.Body.String(), s.long.views.used.Load()
	if !strings.Contains(got, "no memory for more than 3 of the keys") || used != 0 {
		t.Errorf("got %d bytes in use after the stream %s", used, got)
	}
}

// TestWatch watches a value with the client, which continues after a server that stops.
func TestWatch(t *testing.T) {
	n := ownTypes(t)
	first, second := NewServer(n, Options{}), NewServer(n, Options{})
	a, b := serve(t, first), serve(t, second)
	c := NewClient([]string{a.URL, b.URL}, "", nil)
	defer c.Close()
	ctx, want, from := t.Context(), 0, ""
	for e, err := range c.Watch(ctx, "kv", "a/b", "") {
		if err != nil {
			t.Fatal(err)
		}
		if got := string(e.Value); e.Key != "a/b" || want > 0 && got != fmt.Sprintf(`{"value":"%d"}`, want) || want == 0 && got != "null" {
			t.Fatalf("event %d is %+v", want, e)
		}
		if want == 1 {
			from = e.Token
			first.Close()
		}
		if want++; want == 4 {
			break
		}
		if _, err := c.Put(ctx, "a/b", fmt.Append(nil, want)); err != nil {
			t.Fatal(err)
		}
	}
	for e, err := range c.Watch(ctx, "kv", "a/b", from) {
		if err != nil || string(e.Value) != `{"value":"2"}` {
			t.Errorf("after the first value comes %s, %v", e.Value, err)
		}
		break
	}
	for _, x := range []struct{ typ, from, code string }{
		{"kv", "1.1.1@m", "compacted"}, {"kv", "now", "bad-request"}, {"vk", "", "rejected"},
	} {
		for e, err := range c.Watch(ctx, x.typ, "a/b", x.from) {
			var p *Problem
			if !errors.As(err, &p) || p.Code != x.code {
				t.Errorf("%+v: %+v, %v", x, e, err)
			}
		}
	}
}

// Keys are any bytes. An event has those that JSON would replace.
func TestWatchAllAnyBytes(t *testing.T) {
	c := NewClient([]string{serve(t, NewServer(devNode(t), Options{})).URL}, "", nil)
	defer c.Close()
	if _, err := c.Put(t.Context(), "k\xff", nil); err != nil {
		t.Fatal(err)
	}
	for e, err := range c.WatchAll(t.Context(), "kv", "k") {
		if text := e.event(); err != nil || !strings.Contains(text, `"key_base64":"a/8="`) {
			t.Errorf("the event is %q, %v", text, err)
		}
		break
	}
}

// The parameter timeout limits a whole stream.
func TestStreamTimeout(t *testing.T) {
	typ := actor.NewType("endless", actor.Options[struct{}]{})
	actor.Stream(typ, "ones", func(context.Context, *struct{}, actor.None) iter.Seq2[int, error] {
		return func(yield func(int, error) bool) {
			for yield(1, nil) {
			}
		}
	})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{typ}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	h := serve(t, NewServer(n, Options{}))
	c := http.Client{Timeout: 20 * time.Second}
	for timeout, want := range map[string]string{"50ms": `"code":"unavailable"`, "soon": `"code":"bad-request"`} {
		resp, err := c.Get(h.URL + "/v1/actors/endless/k/ones?timeout=" + timeout)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || !strings.Contains(string(got), want) {
			t.Errorf("with %s, the stream ends with %q, %v", timeout, got[max(0, len(got)-300):], err)
		}
	}
}
