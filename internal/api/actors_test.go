package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/chainmailtest"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Application-defined types are called in JSON like the built-in ones, and their errors have the
// same form.
func TestOwnTypes(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev",
		Types: []actor.Registered{lock.Type, queue.Type}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	h := serve(t, NewServer(n, Options{}))
	first := map[string]string{} // the first answer to each request with an idempotency key
	for _, x := range []struct {
		verb, path, id, body string
		status               int
		want                 string
	}{
		{"POST", "/v1/actors/lock/l/acquire", "", `{"holder":"a","ttl_ms":60000}`, 200, `"token":1`},
		{"POST", "/v1/actors/lock/l/acquire", "", `{"holder":"b","ttl_ms":60000}`, 422, `lock is held by a`},
		{"GET", "/v1/actors/lock/l/acquire", "", ``, 400, `use POST`},
		{"GET", "/v1/actors/lock/l/holder", "", ``, 200, `"holder":"a"`},
		{"POST", "/v1/actors/lock/l/steal", "", ``, 422, `acquire, holder, release`},
		{"POST", "/v1/actors/lock/l/acquire", "", `{"holder":1}`, 400, `holder`},
		{"POST", "/v1/actors/lock/l/acquire", "", `{"holder":"a","ttl":1}`, 400, `unknown field`},
		{"POST", "/v1/actors/queue/q/push", "once", `{"data":"x"}`, 200, ``},
		{"POST", "/v1/actors/queue/q/push", "once", `{"data":"x"}`, 200, ``},
		{"POST", "/v1/actors/queue/q/push", "once", `{"data":"y"}`, 409, `"code":"key-reused"`},
		{"POST", "/v1/actors/queue/q/push", "", `{"data":"x"}`, 200, ``},
		{"POST", "/v1/actors/queue/q/length", "", ``, 200, `{"waiting":2,"taken":0}`},
		{"POST", "/v1/actors/counter/c/add", "once", `{"delta":5}`, 200, `"sum":5`},
		{"POST", "/v1/actors/counter/c/add", "once", `{"delta":5}`, 200, `"sum":5`},
		{"POST", "/v1/actors/counter/c/add", "once", `{"delta":6}`, 409, `"code":"key-reused"`},
		{"POST", "/v1/actors/kv/v/put", "once", `{"value":"a"}`, 200, `stamp`},
		{"POST", "/v1/actors/kv/v/put", "once", `{"value_base64":"YQ=="}`, 200, `stamp`},
		{"POST", "/v1/actors/kv/v/put", "once", `{"value":"b"}`, 409, `use a new key`},
		{"POST", "/v1/actors/kv/v/delete", "once", ``, 409, `"code":"key-reused"`},
		{"GET", "/v1/actors/kv/v/get", "", ``, 200, `"value":"a"`},
		{"POST", "/v1/actors/counter/c/add", strings.Repeat("x", 200), `{"delta":5}`, 422, `idempotency key of 200 bytes`},
		{"GET", "/v1/actors/counter/c/get", "", ``, 200, `"sum":5`},
		{"POST", "/v1/actors/none/c/get", "", ``, 422, `counter, kv, lock, queue`},
		{"GET", "/v1/actors?type=counter", "", ``, 200, `"sum":5`},
		{"GET", "/v1/actors?type=queue", "", ``, 200, `{"Taken":{"pages":0,"entries":{}},"Waiting":{"pages":2,"entries":{"1`},
		{"GET", "/v1/actors?type=queue&entries=false", "", ``, 200, `{"Taken":{"pages":0},"Waiting":{"pages":2}}`},
		{"GET", "/v1/actors?type=none", "", ``, 400, `counter, kv, lock, queue`},
	} {
		q, err := http.NewRequest(x.verb, h.URL+x.path, strings.NewReader(x.body))
		if err != nil {
			t.Fatal(err)
		}
		if x.id != "" {
			q.Header.Set("Idempotency-Key", x.id)
		}
		resp, err := http.DefaultClient.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != x.status || !strings.Contains(string(got), x.want) {
			t.Errorf("%s %s %s gives %d %s, not %d with %s", x.verb, x.path, x.body, resp.StatusCode, got, x.status, x.want)
		}
		if want, ok := first[x.path+x.id+x.body]; ok && string(got) != want {
			t.Errorf("repeated %s %s: got %s, want %s", x.path, x.body, got, want)
		} else if x.id != "" {
			first[x.path+x.id+x.body] = string(got)
		}
	}
}

// During an upgrade, only some members have a new type or method. A call at any other member is
// right, so it must not be rejected.
func TestUpgradeRejectsNothing(t *testing.T) {
	program := func(methods ...string) actor.Registered {
		typ := actor.NewType("doc", actor.Options[struct{ N int }]{})
		for _, m := range methods {
			actor.Handle(typ, m, func(_ context.Context, s *struct{ N int }, _ actor.None) (int, error) { return s.N, nil })
		}
		return typ
	}
	programs := [][]actor.Registered{{program("old", "new")}, {program("old")}, nil}
	c := chainmailtest.New(t, chainmailtest.Options{Config: func(i int, cfg *chainmail.Config) { cfg.Types = programs[i] }})
	c.Settle()
	for i := range programs {
		h := serve(t, NewServer(c.Node(i), Options{}))
		for method, want := range map[string]int{"new": http.StatusServiceUnavailable, "none": http.StatusUnprocessableEntity} {
			resp, err := http.Post(h.URL+"/v1/actors/doc/k/"+method, "application/json", nil)
			if err != nil {
				t.Fatal(err)
			}
			text, _ := io.ReadAll(resp.Body)
			resp.Body.Close()
			if resp.StatusCode != want && !(i == 0 && resp.StatusCode == http.StatusOK) {
				t.Errorf("method %s at member %d gives %s %s", method, i, resp.Status, text)
			}
		}
	}
}

// The header Idempotency-Key alone makes a request safe to repeat.
func TestStandardIdempotencyKey(t *testing.T) {
	testenv.SkipIfShort(t)
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev",
		Types: []actor.Registered{lock.Type, queue.Type}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	h := serve(t, NewServer(n, Options{}))
	ask := func(id, body string, want int, words string) {
		t.Helper()
		q, err := http.NewRequest("POST", h.URL+"/v1/actors/counter/c/add", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		q.Header.Set("Idempotency-Key", id)
		resp, err := http.DefaultClient.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if b, _ := io.ReadAll(resp.Body); resp.StatusCode != want || !strings.Contains(string(b), words) {
			t.Errorf("%s with %s: got %d %s", id, body, resp.StatusCode, b)
		}
	}
	ask("first", `{"delta":1}`, 200, `"sum":1`)
	for i := range 100 {
		ask(fmt.Sprint("more", i), `{"delta":1}`, 200, "sum")
	}
	ask("first", `{"delta":1}`, 200, `"sum":1}`)
	ask(`"first"`, `{"delta": 1}`, 200, `"sum":1}`)
	ask("first", `{"delta":2}`, 409, "key-reused")
	ask(strings.Repeat("x", 129), `{"delta":1}`, 422, "idempotency key of 129 bytes")
	ask("", `{"delta":1}`, 400, "is empty")
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	if sum, err := c.Count(t.Context(), "c"); err != nil || sum != 101 {
		t.Error(sum, err)
	}
}

// If an answer is lost, the client repeats the request at any member that answers, and the request
// takes effect once. If no member answers, the outcome is unknown, even if the last attempts were
// never sent.
func TestClientSendsAgain(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	s := NewServer(n, Options{})
	good := serve(t, s)
	var lost atomic.Int64
	bad := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.ServeHTTP(httptest.NewRecorder(), r) // it is run
		lost.Add(1)
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(bad.Close)
	c := NewClient([]string{bad.URL, good.URL}, "", nil)
	defer c.Close()
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	if sum, err := c.Add(ctx, "c", 1); err != nil || sum != 1 || lost.Load() == 0 {
		t.Errorf("%d, %v, %d answers lost", sum, err, lost.Load())
	}
	only := NewClient([]string{bad.URL, "127.0.0.1:1"}, "", nil)
	defer only.Close()
	// Without a deadline, a client asks each endpoint once.
	if _, err := only.Add(t.Context(), "c", 1); !errors.Is(err, rpc.ErrUnknownOutcome) {
		t.Errorf("no answer arrives: %v", err)
	}
	if sum, err := c.Count(ctx, "c"); err != nil || sum != 2 {
		t.Errorf("%d, %v", sum, err)
	}
}

// The connection of a request breaks before the member has handled it. The repeat at another endpoint
// finds nothing to delete. The first attempt must not delete a later value.
func TestLateAttemptDeletesNothing(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	s := NewServer(n, Options{})
	good := serve(t, s)
	stalled := make(chan *http.Request, 1)
	bad := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		late := r.Clone(t.Context())
		late.Body = http.NoBody
		stalled <- late
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(bad.Close)
	for key, remove := range map[string]func(c *Client, key string) error{
		"caller": func(c *Client, key string) error { _, err := c.Delete(t.Context(), key); return err },
		"operator": func(c *Client, key string) error {
			_, err := DeleteState.At("kv", key).Call(t.Context(), c, nil)
			return err
		},
	} {
		c := NewClient([]string{bad.URL, good.URL}, "", nil)
		defer c.Close()
		if err := remove(c, key); err != nil && !errors.Is(err, rpc.ErrNotFound) {
			t.Fatalf("%s: got %v, want a definite outcome", key, err)
		}
		if _, err := n.KV().Put(t.Context(), key, []byte("acknowledged")); err != nil {
			t.Fatal(err)
		}
		s.ServeHTTP(httptest.NewRecorder(), <-stalled)
		if _, _, err := n.KV().Get(t.Context(), key); err != nil {
			t.Errorf("%s: got %v after the late attempt, want the value", key, err)
		}
	}
}

// A member dies after it has run a request on a reused connection, and no other member is left.
// Package http would repeat the request, but the outcome is unknown.
func TestLostConnectionIsUnknown(t *testing.T) {
	var h *httptest.Server
	asked := 0
	h = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if asked++; asked == 1 {
			_ = reply(new(budget.Budget), w, nil, 200, Value{Stamp: "s"})
			return
		}
		h.Listener.Close()
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(h.Close)
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	if _, err := c.Put(t.Context(), "k", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Delete(t.Context(), "k"); !errors.Is(err, rpc.ErrUnknownOutcome) {
		t.Errorf("the connection was lost under way: %v", err)
	}
}

// A server or a proxy in front of the API answers itself if a handler panics or a connection is lost.
func TestForeignErrorIsUnknown(t *testing.T) {
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "oops", http.StatusInternalServerError)
	}))
	t.Cleanup(h.Close)
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	if _, err := c.Put(t.Context(), "k", nil); !errors.Is(err, rpc.ErrUnknownOutcome) || !strings.Contains(err.Error(), "oops") {
		t.Errorf("a write: %v", err)
	}
	if _, err := GetPlacement.Call(t.Context(), c, nil); err == nil || errors.Is(err, rpc.ErrUnknownOutcome) {
		t.Errorf("a read: %v", err)
	}
}

// An application may serve the API under a prefix, and something else without it.
func TestMissingPrefix(t *testing.T) {
	h := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(h.Close)
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	_, read := GetPlacement.Call(t.Context(), c, nil)
	_, write := c.Put(t.Context(), "k", nil)
	for _, err := range []error{read, write} {
		var p *Problem
		if !errors.As(err, &p) || p.Code != "no-api" || !strings.Contains(p.Hint, "prefix") {
			t.Errorf("%#v", err)
		}
	}
}

// A request may have taken effect the first time. If its repeat is refused, the outcome is still
// unknown. Only an answer of the handler settles it.
func TestRefusedRepeatStaysUnknown(t *testing.T) {
	for code, want := range map[string]string{"overloaded": "unknown-outcome", "rejected": "unknown-outcome",
		"unauthorized": "unknown-outcome", "unavailable": "unknown-outcome",
		"not-found": "not-found", "stamp-mismatch": "stamp-mismatch", "handler-failed": "handler-failed"} {
		asked := 0
		h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if asked++; asked == 1 {
				writeProblem(w, problem("unknown-outcome", "first"))
				return
			}
			writeProblem(w, problem(code, "later"))
		}))
		c := NewClient([]string{h.URL, h.URL}, "", nil) // it asks each endpoint once
		_, err := c.Put(t.Context(), "k", nil)
		var p *Problem
		if !errors.As(err, &p) || p.Code != want || asked < 2 {
			t.Errorf("%s after an unknown outcome, asked %d times: %v; want %s", code, asked, err, want)
		}
		c.Close()
		h.Close()
	}
}

// The largest value fits into a request, also if it is a text that JSON has to escape.
func TestLargestText(t *testing.T) {
	testenv.SkipIfRace(t)
	c := NewClient([]string{serve(t, NewServer(devNode(t), Options{})).URL}, "", nil)
	defer c.Close()
	value := []byte(strings.Repeat("<", 1<<20))
	stamp, err := c.Put(t.Context(), "k", value)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.CompareAndSwap(t.Context(), "k", stamp, value); err != nil {
		t.Error(err)
	}
}

// A message takes effect before its answer becomes JSON. If that fails, the problem must not say
// that nothing has happened.
func TestAnswerWithoutJSON(t *testing.T) {
	typ := actor.NewType("mean", actor.Options[struct{ N int }]{})
	actor.Handle(typ, "add", func(_ context.Context, s *struct{ N int }, _ actor.None) (float64, error) {
		s.N++
		return math.Inf(1), nil
	})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{typ}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	c := NewClient([]string{serve(t, NewServer(n, Options{})).URL}, "", nil)
	defer c.Close()
	var p *Problem
	if err := c.Ask(t.Context(), "mean", "k", "add", false, nil, nil); !errors.As(err, &p) || !p.UnknownOutcome || !p.Expired {
		t.Errorf("the error is %#v", err)
	}
}

// A request whose TLS handshake fails has had no effect.
func TestFailedHandshakeHasKnownOutcome(t *testing.T) {
	plain, untrusted := httptest.NewServer(nil), httptest.NewTLSServer(nil)
	defer plain.Close()
	defer untrusted.Close()
	for _, s := range []*httptest.Server{plain, untrusted} {
		c := NewClient([]string{"https://" + s.Listener.Addr().String()}, "", nil)
		defer c.Close()
		if _, err := c.Add(t.Context(), "c", 1); !errors.Is(err, ErrNoEndpoint) || errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("%s: got %v, want ErrNoEndpoint", s.URL, err)
		}
	}
}
