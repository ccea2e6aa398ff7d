package command

import (
	"errors"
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

	"chainmail/command/internal/config"
)

// quietAgent returns an agent that only serves HTTP.
func quietAgent() *agent {
	return &agent{log: hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard}),
		cfg: config.Agent{HTTPConnections: math.MaxInt32}}
}

func TestLongHeadersAreRefused(t *testing.T) {
	a := quietAgent()
	h := httptest.NewUnstartedServer(nil)
	h.Config = a.httpServer(http.NotFoundHandler())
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
	h.Config = a.httpServer(http.NotFoundHandler())
	if maximum := int64(a.callers.maximum); maximum < 1 || maximum > descriptors()/connDivisor {
		t.Errorf("%d connections are allowed, with %d file descriptors", maximum, descriptors())
	}
	a.callers.setLimit(2, descriptors())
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
	for end := time.Now().Add(time.Minute); a.callers.open() > 1; time.Sleep(time.Millisecond) {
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
