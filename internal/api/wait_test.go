package api

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// No request waits longer than MaxWait, and no body is larger than its limit.
func TestRequestsAreBounded(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "/?wait=10h", nil)
	if d, err := durationParam(r, "wait", time.Second); err != nil || d != MaxWait {
		t.Errorf("wait=10h means %s, %v", d, err)
	}
	s := NewServer(devNode(t), Options{})
	for size, want := range map[int]int{maxBody / 4: http.StatusOK, maxBody: http.StatusBadRequest} {
		r := httptest.NewRequest(http.MethodPut, "http://localhost/v1/limits",
			strings.NewReader(`{"rate":1000000}`+strings.Repeat(" ", size)))
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("a body of %d bytes is answered %d %.200s", size, w.Code, w.Body)
		}
	}
}

// Feeds and blocking queries are limited. Other requests are still answered.
func TestWaitsAreBounded(t *testing.T) {
	s := NewServer(devNode(t), Options{})
	defer s.Close()
	paths := []string{"/v1/events", "/v1/placement?index=1000000000&wait=5m", "/v1/changes?index=1000000000&wait=5m"}
	answers := make(chan int, maxClusterWaits)
	waiting := s.long.clusterWaits.count
	get := func(path string) int {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost"+path, nil))
		return w.Code
	}
	for i := range maxClusterWaits {
		go func() { answers <- get(paths[i%len(paths)]) }()
	}
	for end := time.Now().Add(time.Minute); waiting() < maxClusterWaits; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d requests wait", waiting())
		}
	}
	for _, path := range paths {
		if code := get(path); code != http.StatusTooManyRequests {
			t.Errorf("%s beyond the limit is answered %d", path, code)
		}
	}
	for _, path := range []string{"/v1/events?follow=false", "/v1/placement", "/v1/status"} {
		if code := get(path); code != http.StatusOK {
			t.Errorf("%s is answered %d meanwhile", path, code)
		}
	}
	s.Close()
	for range maxClusterWaits {
		if code := <-answers; code != http.StatusOK {
			t.Errorf("a request that waited is answered %d", code)
		}
	}
	if waiting() != 0 {
		t.Errorf("%d places are still taken", waiting())
	}
}

// Readers can hold all places for waiting and all memory for bodies that they are allowed.
func TestReadersLeaveRoomForOperators(t *testing.T) {
	s := NewServer(devNode(t), Options{Allow: func(r *http.Request) Right {
		return map[string]Right{"reader": Read, "operator": Operate}[r.Header.Get("Role")]
	}})
	defer s.Close()
	request := func(role, method, path, body string) *http.Request {
		r := httptest.NewRequest(method, "http://localhost"+path, strings.NewReader(body))
		r.Header.Set("Role", role)
		return r
	}
	for i := 0; ; i++ {
		r := request("reader", http.MethodGet, "/v1/events", "")
		r.Header.Set("Authorization", strings.Repeat("x", i)) // another caller
		if _, err := s.long.enterClusterWait(r); err != nil {
			break
		}
	}
	s.long.budget.HTTPRequests.Charge(s.long.budget.HTTPRequests.Limit())
	for _, r := range []*http.Request{
		request("operator", http.MethodGet, "/v1/changes?index=1000000000&wait=1ms", ""),
		request("operator", http.MethodPut, "/v1/limits", `{"rate":1000000}`),
	} {
		w := httptest.NewRecorder()
		if s.ServeHTTP(w, r); w.Code != http.StatusOK {
			t.Errorf("%s: got %d %s, want 200", r.URL, w.Code, w.Body)
		}
	}
}

// HEAD of a feed ends, or the next request on its connection would wait forever.
func TestHeadOfFeeds(t *testing.T) {
	h := serve(t, NewServer(devNode(t), Options{}))
	h.Client().Timeout = 10 * time.Second
	for _, path := range []string{"/v1/events", "/v1/watch/kv/k", "/v1/watch/kv", "/livez"} {
		resp, err := h.Client().Head(h.URL + path)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: %v, %v", path, resp, err)
		}
		resp.Body.Close()
	}
}

// pipeListener accepts the connections that are put into it.
type pipeListener struct {
	net.Listener
	conns chan net.Conn
}

func (l pipeListener) Close() error { close(l.conns); return nil }

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

// HTTP/2 ends a stream at its write deadline. That must not happen to a feed that is only quiet.
func TestQuietFeedOverHTTP2(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var h2 http.Protocols
		h2.SetUnencryptedHTTP2(true)
		s := NewServer(chainmailtest.New(t, chainmailtest.Options{Members: 1}).Node(0), Options{})
		web, l := &http.Server{Handler: s, Protocols: &h2}, pipeListener{conns: make(chan net.Conn)}
		go web.Serve(l)
		defer web.Close()
		c := http.Client{Transport: &http.Transport{Protocols: &h2, DialContext: func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			l.conns <- far
			return near, nil
		}}}
		feed, err := c.Get("http://localhost/v1/events")
		if err != nil {
			t.Fatal(err)
		}
		defer feed.Body.Close()
		time.AfterFunc(2*eventWriteTimeout, s.Close)
		if _, err := io.Copy(io.Discard, feed.Body); err != nil {
			t.Error(err)
		}
	})
}
