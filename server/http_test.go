package server

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/server/internal/config"
)

// quietAgent returns an agent that only serves HTTP.
func quietAgent() *agent {
	return &agent{log: hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard}),
		cfg: config.Agent{HTTPConnections: math.MaxInt32}}
}

func TestLongHeadersAreRefused(t *testing.T) {
	a := quietAgent()
	h := httptest.NewUnstartedServer(nil)
	a.http = a.newHTTPServer(http.NotFoundHandler(), a.cfg.HTTPConnections)
	h.Config = a.http.Server
	h.Start()
	defer h.Close()
	statuses := map[int]int{maxHeaderBytes / 2: http.StatusNotFound, 2 * maxHeaderBytes: http.StatusRequestHeaderFieldsTooLarge}
	for size, want := range statuses {
		q, err := http.NewRequest(http.MethodGet, h.URL, nil)
		if err != nil {
			t.Fatal(err)
		}
		q.Header.Set("Long", strings.Repeat("x", size))
		resp, err := http.DefaultClient.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("a header of %d bytes is answered %s", size, resp.Status)
		}
	}
}

// Connections beyond the limit are closed immediately, and a closed connection makes room for
// another. Silent ones are replaced.
func TestConnectionsAreLimited(t *testing.T) {
	a := quietAgent()
	h := httptest.NewUnstartedServer(nil)
	a.http = a.newHTTPServer(http.NotFoundHandler(), a.cfg.HTTPConnections)
	h.Config = a.http.Server
	if maximum := int64(a.http.callers.maximum); maximum < 1 || maximum > descriptors()/connDivisor {
		t.Errorf("%d connections are allowed, with %d file descriptors", maximum, descriptors())
	}
	a.http.callers.setLimit(2, descriptors())
	h.Start()
	defer h.Close()
	dial := func() net.Conn {
		c, err := net.Dial("tcp", h.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	// served reports whether a connection is answered. It returns false if the connection is
	// closed.
	served := func(c net.Conn) bool {
		io.WriteString(c, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
		c.SetReadDeadline(time.Now().Add(time.Minute))
		_, err := c.Read(make([]byte, 1))
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("the connection is neither answered nor closed")
		}
		return err == nil
	}
	first, second := dial(), dial()
	if !served(first) || !served(second) {
		t.Error("two connections are allowed")
	}
	if served(dial()) {
		t.Error("a third connection is served")
	}
	first.Close()
	for end := time.Now().Add(time.Minute); !served(dial()); {
		if time.Now().After(end) {
			t.Fatal("a closed connection makes no room")
		}
	}
	second.Close()
	for end := time.Now().Add(time.Minute); a.http.callers.open() > 1; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("a closed connection still counts")
		}
	}
	for range 10 {
		dial()
	}
	if !served(dial()) {
		t.Error("silent connections keep a caller out")
	}
}

// One remote address gets only a part of the connections, so that others find room. Loopback may
// have all.
func TestOneAddressCannotTakeAllConnections(t *testing.T) {
	const maximum = 8
	for _, c := range []struct {
		from []string
		want int
	}{
		{[]string{"192.0.2.1"}, maximum / perAddressDivisor},
		{[]string{"2001:db8::1", "2001:db8::2"}, maximum / perAddressDivisor}, // one network
		{[]string{"192.0.2.1", "192.0.2.2"}, maximum},
		{[]string{"127.0.0.1"}, maximum},
		{[]string{"::1"}, maximum},
	} {
		callers := newConnLimiter(hclog.NewNullLogger())
		callers.setLimit(maximum, descriptors())
		var conns []*remoteConn
		open := 0
		for i := range 3 * maximum {
			conn := &remoteConn{from: &net.TCPAddr{IP: net.ParseIP(c.from[i%len(c.from)])}}
			callers.trackState(conn, http.StateNew)
			if conn.closed {
				callers.trackState(conn, http.StateClosed)
				continue
			}
			callers.trackState(conn, http.StateActive)
			open++
			conns = append(conns, conn)
		}
		if open != c.want {
			t.Errorf("%v: %d connections, want %d", c.from, open, c.want)
		}
		for _, conn := range conns {
			callers.trackState(conn, http.StateClosed)
		}
		if callers.open() != 0 || len(callers.from) != 0 {
			t.Errorf("%v: %d connections are counted when all are closed", c.from, callers.open())
		}
	}
}

// remoteConn is a connection that claims to come from another machine.
type remoteConn struct {
	net.Conn
	from   net.Addr
	closed bool
}

func (c *remoteConn) RemoteAddr() net.Addr { return c.from }
func (c *remoteConn) Close() error         { c.closed = true; return nil }

// A process with few file descriptors warns when it starts, and keeps most of them for the cluster.
func TestFewDescriptors(t *testing.T) {
	const wanted = 1000
	for descriptors, maximum := range map[int64]int{256: 64, 1 << 20: wanted} {
		var log strings.Builder
		c := newConnLimiter(hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log}))
		c.setLimit(wanted, descriptors)
		if warned := strings.Contains(log.String(), "LimitNOFILE"); c.maximum != maximum || warned != (maximum < wanted) {
			t.Errorf("%d file descriptors: %d connections, want %d; the log has %q", descriptors, c.maximum, maximum, log.String())
		}
	}
}

// Invalid requests are answered with a problem that has a code, and they change nothing.
func TestWrongRequests(t *testing.T) {
	addr, _ := agentOf(t, "")
	if code, out := ask(t, "status", "--wait-ready", "--timeout", "1m", "--http-addr", addr); code != exitOK {
		t.Fatal(out)
	}
	base := "http://" + addr
	for _, x := range []struct {
		method, path, body string
		status             int
		code               string
	}{
		{"GET", "/v1/nothing", "", 404, "unknown-path"},
		{"POST", "/v1/status", "", 404, "unknown-path"},
		{"POST", "/v1/changes", `{"add":["a"],"colour":"red"}`, 400, "bad-request"},
		{"POST", "/v1/changes", `{"add":`, 400, "bad-request"},
		{"POST", "/v1/changes", `{} {}`, 400, "bad-request"},
		{"POST", "/v1/changes", `{}`, 422, "invalid"},
		{"POST", "/v1/changes", `{"add":["zz"]}`, 404, "unknown-member"},
		{"POST", "/v1/changes", `{"remove":["a"]}`, 422, "invalid"},
		{"POST", "/v1/changes/c-1:explode", ``, 404, "unknown-path"},
		{"GET", "/v1/changes/c-77", ``, 404, "unknown-change"},
		{"GET", "/v1/placement?index=x", ``, 400, "bad-request"},
		{"GET", "/v1/placement?wait=-1s", ``, 400, "bad-request"},
		{"PUT", "/v1/limits", `{"rate":-1}`, 422, "invalid"},
		{"GET", "/v1/ring/locate?type=kv", ``, 400, "bad-request"},
		{"POST", "/v1/actors/kv/a/put", `{"value":"x","value_base64":"eA=="}`, 400, "bad-request"},
		{"POST", "/v1/actors/kv/a/cas", `{"value":"x"}`, 400, "bad-request"},
		{"GET", "/v1/actors/kv/a/put", ``, 400, "bad-request"},
		{"POST", "/v1/actors/nope/a/put", `{}`, 422, "rejected"},
		{"POST", "/v1/actors/kv/a/nope", `{}`, 422, "rejected"},
		{"GET", "/v1/actors/kv/absent/get", ``, 404, "not-found"},
		{"POST", "/v1/actors/kv/" + strings.Repeat("k", 1025) + "/put", `{"value":"x"}`, 422, "rejected"},
		{"POST", "/v1/actors/kv/big/put", fmt.Sprintf(`{"value":%q}`, strings.Repeat("x", 1<<20+1)), 422, "rejected"},
		{"POST", "/v1/actors/kv/huge/put", fmt.Sprintf(`{"value":%q}`, strings.Repeat("x", 3<<20)),
			400, "bad-request"},
		{"POST", "/v1/join", `{"addresses":["127.0.0.1:1"]}`, 409, "formed"},
		{"POST", "/v1/bootstrap", `{"voters":{"m9":"h:1"}}`, 409, "formed"},
		{"GET", "/v1/actors?type=kv&member=zz", ``, 404, "unknown-member"},
		{"GET", "/v1/actors?type=zz", ``, 400, "bad-request"},
	} {
		r, err := http.NewRequest(x.method, base+x.path, strings.NewReader(x.body))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != x.status || !strings.Contains(string(b), fmt.Sprintf(`"code":%q`, x.code)) ||
			resp.Header.Get("Content-Type") != "application/problem+json" {
			t.Errorf("%s %.60s %.60s gives %d %.300s", x.method, x.path, x.body, resp.StatusCode, b)
		}
	}
	for _, path := range []string{"/livez", "/readyz", "/readyz?verbose", "/metrics",
		"/v1/status", "/v1/members", "/v1/placement",
		"/v1/changes", "/v1/operator/raft", "/v1/events?follow=false"} {
		resp, err := http.Get(base + path)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != 200 || len(b) == 0 {
			t.Errorf("GET %s gives %d %.200s", path, resp.StatusCode, b)
		}
		if path == "/metrics" {
			for _, want := range []string{"chainmail_placement_version", "chainmail_transport_bytes_total",
				"cluster_raft_", "go_goroutines"} {
				if !strings.Contains(string(b), want) {
					t.Errorf("/metrics lacks %s", want)
				}
			}
		}
	}
}
