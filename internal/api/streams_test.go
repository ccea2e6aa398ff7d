package api

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
)

// TestStreamOfClosingServer checks that a caller does not take the events so far for the whole
// stream.
func TestStreamOfClosingServer(t *testing.T) {
	s := NewServer(ownTypes(t), Options{})
	s.Close()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "http://localhost/v1/watch/kv/k", nil))
	got := w.Body.String()
	if strings.Contains(got, "event: end") || !strings.Contains(got, `"code":"closed"`) {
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
	s.long.budget.HTTPWatchers.SetLimit(4 * budget.SmallBytes)
	for i := range 100 {
		if _, err := n.KV().Put(t.Context(), fmt.Sprintf("%0896d", i), nil); err != nil {
			t.Fatal(err)
		}
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost"+watchPrefix.At("kv").Path(), nil))
	got, used := w.Body.String(), s.long.budget.HTTPWatchers.Used()
	if !strings.Contains(got, "no memory for more than 32 of the keys") || used != 0 {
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
	ctx, want, last := t.Context(), 0, ""
	for e, err := range c.Watch(ctx, "kv", "a/b") {
		if err != nil {
			t.Fatal(err)
		}
		got := string(e.Value)
		if want > 1 && got == last { // the second server begins with the current state
			continue
		}
		last = got
		if e.Key != "a/b" || want > 0 && got != fmt.Sprintf(`{"value":"%d"}`, want) || want == 0 && got != "null" {
			t.Fatalf("event %d is %+v", want, e)
		}
		if want == 1 {
			first.Close()
		}
		if want++; want == 4 {
			break
		}
		if _, err := c.Put(ctx, "a/b", fmt.Append(nil, want)); err != nil {
			t.Fatal(err)
		}
	}
	_, err := testenv.First(c.Watch(ctx, "vk", "a/b"))
	if p, ok := errors.AsType[*Problem](err); !ok || p.Code != "rejected" {
		t.Errorf("unknown type: got %v, want rejected", err)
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
		if text := string(e.event().text); err != nil || !strings.Contains(text, `"key_base64":"a/8="`) {
			t.Errorf("the event is %q, %v", text, err)
		}
		break
	}
}
