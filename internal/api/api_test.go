package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/budget"
	"chainmail/rpc"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.IgnoreTopFunction("net/http.(*persistConn).readLoop"),
		goleak.IgnoreTopFunction("net/http.(*persistConn).writeLoop"))
}

func devNode(t *testing.T) *chainmail.Node {
	t.Helper()
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

func serve(t *testing.T, s *Server) *httptest.Server {
	t.Helper()
	h := httptest.NewServer(s)
	t.Cleanup(func() { s.Close(); h.Close() })
	return h
}

// Every class of error can be recognised with errors.Is after its way over HTTP. It also still
// shows whether the call may have been run.
func TestErrorsSurvive(t *testing.T) {
	for _, class := range []rpc.Class{rpc.ErrUnavailable, rpc.ErrUnknownOutcome, rpc.ErrOverloaded, rpc.ErrRejected,
		rpc.ErrNotFound, rpc.ErrStampMismatch, rpc.ErrClosed} {
		h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			writeProblem(w, &rpc.Error{Class: class, Type: "kv", Key: "k", Method: "put", Version: 7, Text: "because"})
		}))
		c := NewClient([]string{h.URL}, "", nil)
		var p *Problem
		_, err := c.Put(t.Context(), "k", nil)
		if !errors.Is(err, class) || !errors.As(err, &p) || p.Version != 7 || !strings.Contains(p.Detail, "because") ||
			p.UnknownOutcome != (class == rpc.ErrUnknownOutcome) {
			t.Errorf("%v arrives as %#v", class, err)
		}
		c.Close()
		h.Close()
	}
	for _, x := range []struct {
		err  error
		code string
	}{
		{&coordinator.Refusal{Result: membership.Result{Code: membership.CodeRunning, ID: "c-4", Version: 3}}, "change-running"},
		{fmt.Errorf("x: %w", coordinator.ErrNoLeader), "no-leader"},
		{fmt.Errorf("x: %w: %w", coordinator.ErrUnknownOutcome, context.DeadlineExceeded), "unknown-outcome"},
		{errors.New("anything"), "internal"},
	} {
		if p := problemOf(x.err); p.Code != x.code || p.Status == 0 {
			t.Errorf("%v is %+v", x.err, p)
		}
	}
	for code := membership.CodeStale; code <= membership.CodeKeyReused; code++ {
		if _, ok := codes[code.String()]; !ok {
			t.Errorf("the log's refusal %s has no status", code)
		}
	}
}

// A request is repeated if it was certainly not run. With an idempotency key it is also repeated if its
// outcome is unknown.
func TestRetries(t *testing.T) {
	for _, x := range []struct {
		code string
		id   bool
		more bool
	}{
		{"unavailable", false, true}, {"closed", false, true}, {"unknown-outcome", false, false},
		{"overloaded", false, false}, {"rejected", false, false}, {"no-leader", false, false},
		{"unavailable", true, true}, {"closed", true, true}, {"unknown-outcome", true, true},
		{"overloaded", true, false}, {"rejected", true, false},
	} {
		asked := 0
		h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			repeated := asked == 1 && x.code == "unknown-outcome"
			id, age, _ := strings.Cut(r.Header.Get(attemptHeader), " ")
			if (id != "") != x.id || (age != "") != x.id || x.id && (age != "0s") != repeated {
				t.Errorf("request %d has headers %v", asked, r.Header)
			}
			if asked++; asked == 1 {
				writeProblem(w, problem(x.code, "first"))
				return
			}
			_ = reply(new(budget.Budget), w, nil, 200, Value{Stamp: "s"})
		}))
		c := NewClient([]string{"127.0.0.1:1", h.URL}, "", nil) // nothing listens at the first endpoint
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		var err error
		if x.id {
			_, err = c.Put(ctx, "k", []byte("v"))
		} else {
			err = c.do(ctx, "POST", "/v1/anything", retryIfNotExecuted, nil, nil)
		}
		done()
		if (err == nil) != x.more || asked > 2 {
			t.Errorf("after %s, with an id %t: %v, asked %d times", x.code, x.id, err, asked)
		}
		c.Close()
		h.Close()
	}
	c := NewClient([]string{"127.0.0.1:1"}, "", nil)
	c.FailFast = true
	if _, err := c.Put(t.Context(), "k", nil); !errors.Is(err, ErrNoEndpoint) {
		t.Errorf("nobody there: %v", err)
	}
}

// A member's answer counts more than a dead endpoint after it. A hasty client repeats the request,
// too, and in the end returns the answer.
func TestDeadEndpointHidesNoAnswer(t *testing.T) {
	for _, recovers := range []bool{true, false} {
		asked := 0
		h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if asked++; asked > 1 && recovers {
				_ = reply(new(budget.Budget), w, nil, 200, MakeValue(nil))
				return
			}
			writeProblem(w, problem("unavailable", "missing b"))
		}))
		c := NewClient([]string{h.URL, "127.0.0.1:1"}, "", nil) // nothing listens at the second endpoint
		c.FailFast = true
		ctx, done := context.WithCancel(t.Context())
		if recovers { // without a deadline, the client asks each endpoint once
			ctx, done = context.WithTimeout(t.Context(), time.Minute)
		}
		_, _, err := c.Get(ctx, "k")
		done()
		var p *Problem
		if recovers && err != nil || !recovers && (!errors.As(err, &p) || p.Code != "unavailable") {
			t.Errorf("the key recovers: %t, asked %d times: %v", recovers, asked, err)
		}
		c.Close()
		h.Close()
	}
}

// A plan changes nothing. So when its time is up, the client returns the member's last error, not
// an unknown outcome.
func TestPlanThatIsNotAnswered(t *testing.T) {
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	asked := 0
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if asked++; asked == 1 {
			writeProblem(w, problem("no-leader", "first"))
			return
		}
		done()
		io.Copy(io.Discard, r.Body) // the server notices a closed connection only after it has read the body
		<-r.Context().Done()
	}))
	defer h.Close()
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	var p *Problem
	if _, err := PlanLoss.Call(ctx, c, admin.LossRequest{}); !errors.As(err, &p) || p.Code != "no-leader" {
		t.Errorf("%v", err)
	}
}

// nasty are keys that could be mistaken for other parts of a path.
var nasty = []string{"/", "//", "a/", "/a", "a//b", "a/b", ".", "..", "../..", "a/../b", "./a", "%2F", "%2f", "%",
	"%zz", "?", "a?b=c", "#", "&", "+", " ", " a b ", "ключ", "\U0001F511",
	"\x00\n", "\xff\xfe", ":", "a:b", "get", "a/get", "\\", `"`, ";", "@", "-x", "--help"}

// Any text works as a key over HTTP, in every route that has a key. Slashes may be escaped or
// plain.
func TestNastyKeys(t *testing.T) {
	h := serve(t, NewServer(devNode(t), Options{}))
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	for _, key := range nasty {
		if _, err := c.Put(ctx, key, []byte(key)); err != nil {
			t.Errorf("put %q: %v", key, err)
		}
	}
	for _, key := range nasty {
		if b, _, err := c.Get(ctx, key); err != nil || string(b) != key {
			t.Errorf("get %q: %q, %v", key, b, err)
		}
		es, err := Explain.At("kv", key).Call(ctx, c, nil)
		if err != nil || len(es) != 1 || es[0].Pages == 0 {
			t.Errorf("copies of %q: %+v, %v", key, es, err)
		}
		if n, err := c.Add(ctx, key, 2); err != nil || n != 2 {
			t.Errorf("add to %q: %d, %v", key, n, err)
		}
		if strings.ContainsAny(key, "%?#\x00") || strings.Contains(key, "..") {
			continue // not possible in a path without escaping
		}
		resp, err := http.Get(h.URL + "/v1/actors/kv/" + (&url.URL{Path: key}).EscapedPath() + "/get") // with plain slashes
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		var v Value
		if err := json.Unmarshal(b, &v); err != nil || resp.StatusCode != 200 {
			t.Errorf("%q with its slashes: %s %s", key, resp.Status, b)
		} else if got, err := v.Bytes(); err != nil || string(got) != key {
			t.Errorf("%q with its slashes is %q, %v", key, got, err)
		}
	}
	for _, key := range nasty {
		if was, err := c.Delete(ctx, key); err != nil || !was {
			t.Errorf("delete %q: %t, %v", key, was, err)
		}
	}
	for path, code := range map[string]string{"/v1/actors/kv//get": "rejected", "/v1/actors/kv/get": "unknown-path",
		"/v1/actors//k/get": "unknown-path", "/v1/actors/kv/k/": "unknown-path",
		"/v1/copies/kv": "unknown-path", "/v1/actors/": "unknown-path"} {
		var p *Problem
		if err := c.do(ctx, http.MethodGet, path, retryIfNotExecuted, nil, nil); !errors.As(err, &p) ||
			p.Code != code {
			t.Errorf("%s: %v, want %s", path, err, code)
		}
	}
}

// A page that takes longer than the first try waits for it is listed, too.
func TestSlowPage(t *testing.T) {
	s := NewServer(devNode(t), Options{})
	defer s.Close()
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/actors" {
			select {
			case <-time.After(firstPageTimeout * 3 / 2):
			case <-r.Context().Done():
				return
			}
		}
		s.ServeHTTP(w, r)
	}))
	defer h.Close()
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	if _, err := c.Put(ctx, "k", nil); err != nil {
		t.Fatal(err)
	}
	listed := 0
	if err := c.Each(ctx, "kv", "", func(Item) error { listed++; return nil }); err != nil || listed != 1 {
		t.Errorf("%d keys are listed: %v", listed, err)
	}
}

func TestCalls(t *testing.T) {
	n := devNode(t)
	h := serve(t, NewServer(n, Options{}))
	c := NewClient([]string{h.URL}, "", nil)
	defer c.Close()
	ctx, done := context.WithTimeout(t.Context(), 10*time.Second)
	defer done()
	binary := []byte{0, 255, 1}
	for _, key := range []string{"a", "with/slash", "with ?&%#", "ключ", "..", "a//b"} {
		stamp, err := c.Put(ctx, key, binary)
		if err != nil {
			t.Fatalf("put %q: %v", key, err)
		}
		b, again, err := c.Get(ctx, key)
		if err != nil || string(b) != string(binary) || again != stamp {
			t.Errorf("get %q: %v %q %v", key, b, again, err)
		}
		if _, err := c.CompareAndSwap(ctx, key, "1.1.1@x", nil); !errors.Is(err, rpc.ErrStampMismatch) {
			t.Error(err)
		}
		if _, err := c.CompareAndSwap(ctx, key, stamp, []byte("text")); err != nil {
			t.Error(err)
		}
	}
	if s, err := c.Add(ctx, "n", -3); err != nil || s != -3 {
		t.Error(s, err)
	}
	seen := map[string]bool{}
	if err := c.Each(ctx, "kv", "", func(it Item) error { seen[it.Key] = true; return nil }); err != nil || len(seen) != 6 {
		t.Errorf("%v %v", seen, err)
	}
	p, err := GetPlacement.Call(ctx, c, nil)
	if err != nil || len(p.Base) != 1 || p.Members[0].State != membership.Active {
		t.Errorf("%+v %v", p, err)
	}
	go coordinator.Of(n).SetLimits(ctx, membership.Limits{Rate: 1 << 30})
	q := url.Values{"index": {fmt.Sprint(p.Revision)}, "wait": {"5s"}}
	blocked, err := GetPlacement.Query(q).Call(ctx, c, nil)
	if err != nil ||
		blocked.Revision <= p.Revision {
		t.Errorf("a blocking query gave revision %d after %d, %v", blocked.Revision, p.Revision, err)
	}
}
