package api

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// Rows have hidden fields, and bypass the methods of a type.
func TestOnlyOperatorsTransferTheStatesOfApplications(t *testing.T) {
	notes := actor.NewType("note", actor.Options[struct{ Text string }]{})
	actor.Query(notes, "put", func(context.Context, *struct{ Text string }, actor.None) (int, error) { return 0, nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{notes}})
		for request, needs := range map[string]Right{
			"GET /v1/export/kv": Read, "GET /v1/export/counter": Read, "GET /v1/export/note": Operate,
			"GET /v1/columns/kv": Read, "GET /v1/columns/note": Operate,
			"POST /v1/import/kv": Write, "POST /v1/import/counter": Operate, "POST /v1/import/note": Operate,
		} {
			for has, want := range map[Right]int{needs - 1: http.StatusForbidden, needs: http.StatusOK} {
				method, path, _ := strings.Cut(request, " ")
				w, r := httptest.NewRecorder(), httptest.NewRequest(method, "http://localhost"+path, strings.NewReader(`{"rows":[]}`))
				NewServer(c.Node(0), Options{Allow: func(*http.Request) Right { return has }}).ServeHTTP(w, r)
				if w.Code != want {
					t.Errorf("%s with the right %s: got %d, %s, want %d", request, has, w.Code, w.Body, want)
				}
			}
		}
	})
}

func TestListsAndWatchesHaveTheEntriesOfContainers(t *testing.T) {
	type room struct {
		Posts actor.List[string]
		Logo  actor.Blob
	}
	rooms := actor.NewType("room", actor.Options[room]{})
	fill := actor.Handle(rooms, "fill", func(_ context.Context, r *room, logoBytes int64) (actor.None, error) {
		r.Posts.Append("trimmed", "hello")
		r.Posts.PopFront()
		return actor.None{}, r.Logo.Truncate(logoBytes)
	})
	c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{rooms}})
	for key, logoBytes := range map[string]int64{"a": 3, "b": 4 << 20, "c": 0} {
		if _, err := fill.Ask(t.Context(), c, key, logoBytes); err != nil {
			t.Fatal(err)
		}
	}
	server := NewServer(c.Node(0), Options{})
	h := httptest.NewServer(server)
	defer h.Close()
	defer server.Close()
	client := NewClient([]string{h.URL}, "", nil)
	defer client.Close()
	const want = `{"Logo":{"pages":0,"entries":"AAAA"},"Posts":{"pages":1,"first":1,"entries":["hello"]}}`
	for e, err := range client.Watch(t.Context(), "room", "a") {
		if err != nil || string(e.Value) != want {
			t.Errorf("watch: got %s, %v, want %s", e.Value, err, want)
		}
		break
	}
	page, err := client.List(t.Context(), "room", "", "", 10)
	if err != nil || len(page.Items) != 2 || !page.More || string(page.Items[0].Value) != want {
		t.Errorf("list: got %.200v, %v, want %s, and an end of the page after the large blob", page, err, want)
	}
}

// A watcher reads only the pages that have changed, but its event has the whole state.
func TestWatchersOfLargeContainersAreBounded(t *testing.T) {
	const postBytes, fitting = 100 << 10, 4
	type room struct{ Posts actor.List[string] }
	rooms := actor.NewType("room", actor.Options[room]{})
	post := actor.Handle(rooms, "post", func(_ context.Context, r *room, text string) (actor.None, error) {
		r.Posts.Append(text)
		return actor.None{}, nil
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{rooms}})
		server := NewServer(c.Node(0), Options{})
		defer server.Close()
		server.long.budget.HTTPAnswers.SetLimit(fitting * postBytes * unsentCopies)
		web, l := &http.Server{Handler: server}, pipeListener{conns: make(chan net.Conn)}
		go web.Serve(l)
		defer web.Close()
		if _, err := post.Ask(t.Context(), c, "a", strings.Repeat("x", postBytes)); err != nil {
			t.Fatal(err)
		}
		var writes atomic.Int32
		for range 3 * fitting {
			near, far := net.Pipe()
			defer near.Close()
			l.conns <- countingConn{far, &writes}
			fmt.Fprintf(near, "GET %s HTTP/1.1\r\nHost: localhost\r\n\r\n", watchKey.At("room", "a").Path())
			near.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
			if n, _ := io.Copy(io.Discard, near); n < postBytes {
				t.Fatalf("got %d bytes, want the first event", n)
			}
		}
		if _, err := post.Ask(t.Context(), c, "a", "hello"); err != nil {
			t.Fatal(err)
		}
		if time.Sleep(stallTimeout / 2); writes.Load() < 1 || writes.Load() > fitting {
			t.Errorf("got %d blocked events, want 1 to %d", writes.Load(), fitting)
		}
	})
}
