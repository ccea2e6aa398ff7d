package agent

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/budget"
)

// rawCaller is one connection to an HTTP server.
type rawCaller struct {
	net.Conn
	responses *bufio.Reader
}

func dialRaw(t *testing.T, addr string) rawCaller {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(time.Minute))
	return rawCaller{c, bufio.NewReader(c)}
}

func rawRequest(line string, headers ...string) string {
	return strings.Join(append([]string{line + " HTTP/1.1", "Host: localhost"}, headers...), "\r\n") + "\r\n\r\n"
}

// ask sends a request, and returns the status of the first response, or 0 if the connection is closed.
func (c rawCaller) ask(request string) int {
	io.WriteString(c, request)
	resp, err := http.ReadResponse(c.responses, nil)
	if err != nil {
		return 0
	}
	io.CopyN(io.Discard, resp.Body, resp.ContentLength) // nothing of a stream
	return resp.StatusCode
}

// isClosed waits until the server closes the connection, and reports whether it has.
func (c rawCaller) isClosed() bool {
	_, err := io.Copy(io.Discard, c.responses)
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// Each way to occupy connections is tried three times as often as there are connections, from the
// address of the operator.
func TestHealthChecksAndOperatorsGetIn(t *testing.T) {
	const connections = 16
	operator, reader := strings.Repeat("o", 32), strings.Repeat("r", 32)
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte("operate "+operator+"\nread "+reader+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	addr := readyAgent(t, fmt.Sprintf("acl {\n token_file = %q\n}\nlimits {\n http_connections = %d\n}", tokens, connections))
	asOperator, asReader := "Authorization: Bearer "+operator, "Authorization: Bearer "+reader
	const withoutBody = "Content-Length: 100\r\nExpect: 100-continue"
	for _, c := range []struct {
		name, sent string
		isAnswered bool
	}{
		{"silent", "", false},
		{"unfinished header", "GET /livez HTTP/1.1\r\n", false},
		{"idle stranger", rawRequest("GET /livez"), true},
		{"idle caller", rawRequest("GET /v1/actors/kv/k/get", asReader), true},
		{"unfinished body of a stranger", rawRequest("POST /v1/actors/kv/k/put", "Content-Length: 100"), false},
		{"unfinished body of a caller", rawRequest("POST /v1/actors/kv/k/put", asOperator, withoutBody), true},
		{"unfinished plan", rawRequest("POST /v1/changes:plan", asReader, withoutBody), true},
		{"long poll", rawRequest("GET /v1/placement?index=1000000&wait=5m", asReader), false},
		{"event stream", rawRequest("GET /v1/events", asReader), true},
		{"watcher", rawRequest("GET /v1/watch/kv/k", asReader), true},
	} {
		t.Run(c.name, func(t *testing.T) {
			for range 3 * connections {
				if caller := dialRaw(t, addr); c.isAnswered {
					caller.ask(c.sent)
				} else {
					io.WriteString(caller, c.sent)
				}
			}
			for _, request := range []string{
				rawRequest("GET /livez"), rawRequest("GET /readyz"), rawRequest("GET /v1/status", asReader),
				rawRequest("PUT /v1/limits", asOperator, "Content-Length: 2") + "{}",
			} {
				if got := dialRaw(t, addr).ask(request); got != http.StatusOK {
					t.Errorf("got the status %d for %q, want 200", got, request)
				}
			}
		})
	}
}

// streams answers /stream and /events with a response that never ends, and takes over the connection of /hijack.
// It never answers /poll.
func streams(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/poll":
		<-r.Context().Done()
	case "/events":
		w.Header().Set("Content-Type", "text/event-stream")
		fallthrough
	case "/stream":
		http.NewResponseController(w).Flush()
		<-r.Context().Done()
	case "/hijack":
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
		io.Copy(io.Discard, conn)
	}
}

func TestStrangersEvictOnlyEachOther(t *testing.T) {
	const connections, reserve = 16, 16 / reserveDivisor
	addr := limitedServer(t, http.HandlerFunc(streams), connections, nil)
	var callers, strangers []rawCaller
	for range connections - reserve {
		callers = append(callers, dialRaw(t, addr))
		callers[len(callers)-1].ask(rawRequest("GET /"))
	}
	for range 3 * connections {
		strangers = append(strangers, dialRaw(t, addr))
	}
	for i, c := range strangers[:len(strangers)-reserve] {
		if !c.isClosed() {
			t.Fatalf("silent connection %d stays open", i)
		}
	}
	for i, c := range callers {
		if got := c.ask(rawRequest("GET /")); got != http.StatusOK {
			t.Errorf("caller %d: got the status %d, want 200", i, got)
		}
	}
}

// remoteListener makes its connections come from the given hosts in turn.
type remoteListener struct {
	net.Listener
	hosts    []string
	accepted int
}

func (l *remoteListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.accepted++
	return remoteConn{c, &net.TCPAddr{IP: net.ParseIP(l.hosts[(l.accepted-1)%len(l.hosts)])}}, err
}

func fromHosts(hosts ...string) func(net.Listener) net.Listener {
	return func(l net.Listener) net.Listener { return &remoteListener{Listener: l, hosts: hosts} }
}

type remoteConn struct {
	net.Conn
	from net.Addr
}

func (c remoteConn) RemoteAddr() net.Addr { return c.from }

// One address may be a proxy, so it gets all streams. Only loopback keeps them when another address comes.
func TestOneAddressCannotHoldAllConnections(t *testing.T) {
	const connections, all, third = 8, 6, 2
	for _, c := range []struct {
		first, second string
		want          int // streams of the second
	}{
		{"192.0.2.1", "192.0.2.2", third},
		{"192.0.2.1", "127.0.0.1", third},
		{"192.0.2.1", "192.0.2.1", 0},
		{"2001:db8::1", "2001:db8::2", 0}, // one network
		{"127.0.0.1", "192.0.2.2", 0},
		{"::1", "192.0.2.2", 0},
	} {
		for _, path := range []string{"/events", "/hijack"} {
			hosts := append(slices.Repeat([]string{c.first}, all), slices.Repeat([]string{c.second}, all)...)
			addr := limitedServer(t, http.HandlerFunc(streams), connections, fromHosts(hosts...))
			var last rawCaller
			for i := range all {
				last = dialRaw(t, addr)
				if got := last.ask(rawRequest("GET " + path)); got != http.StatusOK {
					t.Fatalf("stream %d of %s from %s: got the status %d, want 200", i, path, c.first, got)
				}
			}
			statuses := map[int]int{}
			for range all {
				statuses[dialRaw(t, addr).ask(rawRequest("GET "+path))]++
			}
			if statuses[http.StatusOK] != c.want || statuses[http.StatusTooManyRequests] != all-c.want {
				t.Errorf("%s from %s after %s: got the statuses %v, want 200 for %d and 429 for the rest",
					path, c.second, c.first, statuses, c.want)
			}
			last.Close()
			for end := time.Now().Add(time.Minute); dialRaw(t, addr).ask(rawRequest("GET "+path)) != http.StatusOK; {
				if time.Now().After(end) {
					t.Fatal("a closed connection makes no room")
				}
			}
		}
	}
}

func TestFloodDoesNotEvictOtherAddress(t *testing.T) {
	const connections = 16
	hosts := append([]string{"192.0.2.1"}, strings.Fields(strings.Repeat("192.0.2.2 ", 3*connections))...)
	addr := limitedServer(t, http.HandlerFunc(streams), connections, fromHosts(hosts...))
	slow := dialRaw(t, addr)
	for range 3*connections - 1 {
		dialRaw(t, addr)
	}
	dialRaw(t, addr).ask(rawRequest("GET /")) // all earlier connections have been accepted then
	if got := slow.ask(rawRequest("GET /")); got != http.StatusOK {
		t.Errorf("got the status %d, want 200", got)
	}
}

// exhaustedListener fails once, as if the process had no file descriptors left.
type exhaustedListener struct {
	net.Listener
	hasFailed atomic.Bool
}

func (l *exhaustedListener) Accept() (net.Conn, error) {
	if !l.hasFailed.Swap(true) {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept", syscall.EMFILE)}
	}
	return l.Listener.Accept()
}

func TestServerOutlastsLackOfDescriptors(t *testing.T) {
	addr := limitedServer(t, http.HandlerFunc(streams), 8, func(l net.Listener) net.Listener { return &exhaustedListener{Listener: l} })
	if got := dialRaw(t, addr).ask(rawRequest("GET /")); got != http.StatusOK {
		t.Errorf("got the status %d, want 200", got)
	}
}

func TestOnlyUnfinishedHeadersNeedTheBudget(t *testing.T) {
	const bytes = 3000 // more than a small header, and less than a small handshake
	for name, c := range map[string]struct {
		isTLS  bool
		states []http.ConnState
		want   int64
	}{
		"first header": {false, []http.ConnState{http.StateNew}, bytes * headerBlowUp},
		"next header":  {true, []http.ConnState{http.StateNew, http.StateActive, http.StateIdle}, bytes * headerBlowUp},
		"handshake":    {true, []http.ConnState{http.StateNew}, bytes},
		"body":         {false, []http.ConnState{http.StateNew, http.StateActive}, 0},
	} {
		near, far := net.Pipe()
		limiter := newConnLimiter(hclog.NewNullLogger(), new(budget.Arrivals), limitsFor(8, 0))
		limited := newLimitedConn(near, limiter)
		var conn net.Conn = limited
		if c.isTLS {
			conn = tls.Server(limited, nil)
		}
		for _, s := range c.states {
			trackState(conn, s)
			go far.Write(make([]byte, bytes))
			if _, err := io.ReadFull(limited, make([]byte, bytes)); err != nil {
				t.Fatal(err)
			}
		}
		if got := limited.headerBytes.Load(); got != c.want {
			t.Errorf("%s: got %d bytes, want %d", name, got, c.want)
		}
	}
}
