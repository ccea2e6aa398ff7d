package agent

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
	"chainmail/server/httpapi"
)

// limitedServer serves h as an agent serves the routes of an application. wrap may replace its listener.
func limitedServer(t *testing.T, h http.Handler, connections int, wrap func(net.Listener) net.Listener) (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr = l.Addr().String()
	if wrap != nil {
		l = wrap(l)
	}
	serveOn(t, l, h, connections)
	return addr
}

// serveOn serves h over HTTP/1 and HTTP/2. Its headers have the memory of four long ones.
func serveOn(t *testing.T, l net.Listener, h http.Handler, connections int) *agent {
	a := &agent{log: hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard})}
	a.budget = new(budget.Budget)
	a.budget.HTTPHeaders.SetLimit(4 * maxHeaderBytes * headerBlowUp)
	s := a.newHTTPServer(t.Context(), l, holdingAll(h), limitsFor(connections, 0))
	s.Protocols = new(http.Protocols)
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	a.serve(s, func() bool { return false })
	t.Cleanup(func() { s.Close(); a.serving.Wait() })
	return a
}

func TestPanicOfHandlerIsLogged(t *testing.T) {
	for value, isLogged := range map[any]bool{"no such price": true, http.ErrAbortHandler: false} {
		testenv.VirtualTime(t, func(t *testing.T) {
			l := pipeListener{conns: make(chan net.Conn)}
			l.ctx, l.close = context.WithCancel(t.Context())
			a := serveOn(t, l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(value) }), 8)
			var log strings.Builder
			a.log.RegisterSink(hclog.NewSinkAdapter(&hclog.LoggerOptions{Output: &log, Level: hclog.Error}))
			if resp, err := l.client(false).Get("http://localhost/"); err == nil {
				resp.Body.Close()
				t.Errorf("%v: got %s, want an aborted response", value, resp.Status)
			}
			if got := log.String(); strings.Contains(got, fmt.Sprint(value)) != isLogged || strings.Contains(got, t.Name()) != isLogged {
				t.Errorf("%v: got the log %q, want the value and the stack: %t", value, got, isLogged)
			}
		})
	}
}

func TestLongHeadersAreRefused(t *testing.T) {
	addr := limitedServer(t, http.NotFoundHandler(), 8, nil)
	statuses := map[int]int{maxHeaderBytes / 2: http.StatusNotFound, 2 * maxHeaderBytes: http.StatusRequestHeaderFieldsTooLarge}
	for size, want := range statuses {
		q, err := http.NewRequest(http.MethodGet, "http://"+addr, nil)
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

func TestHeadersWithManyFieldsAreRefused(t *testing.T) {
	addr := limitedServer(t, http.NotFoundHandler(), 8, nil)
	statuses := map[int]int{maxHeaderFields: http.StatusNotFound, maxHeaderFields + 1: http.StatusRequestHeaderFieldsTooLarge}
	for fields, want := range statuses {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprint(conn, rawRequest("GET /", slices.Repeat([]string{"A: b"}, fields)...))
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("%d fields besides Host: got %s, want %d", fields, resp.Status, want)
		}
	}
}

func TestAdvertisedAddr(t *testing.T) {
	for advertise, want := range map[string]string{
		"fd00::1": "[fd00::1]:80", "[fd00::1]": "[fd00::1]:80", "[fd00::1]:9": "[fd00::1]:80", "host": "host:80", "host:9": "host:80",
	} {
		if got := advertisedAddr(&net.TCPAddr{IP: net.IPv6zero, Port: 80}, advertise); got != want {
			t.Errorf("advertise = %q: got %s, want %s", advertise, got, want)
		}
	}
}

// testRoutes adds routes that know nothing of Chainmail, and one that calls it.
func testRoutes(_ context.Context, node *chainmail.Node, mux *http.ServeMux) error {
	mux.HandleFunc("/", streams)
	mux.Handle("POST /put", httpapi.JSON(func(r *http.Request, q struct{ Value string }) (string, error) {
		return node.KV().Put(r.Context(), "k", []byte(q.Value))
	}))
	return nil
}

// port is one of the two servers of an agent, with its routes for a write and for an event stream.
type port struct{ addr, put, stream string }

// onBothPorts runs f for each server of an agent of its own, which has the given lines of configuration.
func onBothPorts(t *testing.T, lines string, f func(*testing.T, *testAgent, port)) {
	t.Run("api", func(t *testing.T) {
		a := startAgent(t, lines, Program{})
		f(t, a, port{a.addr, "POST /v1/actors/kv/k/put", "GET /v1/watch/kv/k"})
	})
	t.Run("public", func(t *testing.T) {
		a := startAgent(t, lines, Program{Setup: testRoutes})
		f(t, a, port{a.publicAddr, "POST /put", "GET /events"})
	})
}

// putRequest returns a request that writes a value of the given size.
func (p port) putRequest(bytes int, headers ...string) string {
	body := `{"value":"` + strings.Repeat("x", bytes) + `"}`
	return rawRequest(p.put, append(headers, fmt.Sprint("Content-Length: ", len(body)))...) + body
}

func TestStalledCallersKeepNobodyOut(t *testing.T) {
	testenv.SkipIfShort(t)
	onBothPorts(t, "limits {\n memory = \"256MiB\"\n}", func(t *testing.T, a *testAgent, p port) {
		cookie := "Cookie: " + strings.Repeat("c", 5000)
		upload := rawRequest(p.put, "Content-Length: 1000000", "Expect: 100-continue")
		stalls := []string{
			"",
			strings.TrimSuffix(rawRequest("GET /livez", cookie), "\r\n"),
			rawRequest("GET /ui/console.css", "Content-Length: 250000"),
			upload,
		}
		for i := range 1000 {
			// Wait where that is possible, or the requests would be a burst, and not stalled yet.
			if c, sent := dialRaw(t, p.addr), stalls[i%len(stalls)]; sent == upload {
				c.ask(sent)
			} else {
				io.WriteString(c, sent)
			}
		}
		for i := range 100 {
			c := dialRaw(t, p.addr)
			c.ask(upload)
			io.WriteString(c, `{"value":"`+strings.Repeat("x", i*1000))
		}
		for range 2 {
			if got := dialRaw(t, p.addr).ask(p.putRequest(1<<20-100, cookie)); got != http.StatusOK {
				t.Errorf("a put: got the status %d, want 200", got)
			}
			if got := dialRaw(t, a.addr).ask(rawRequest("GET /livez")); got != http.StatusOK {
				t.Errorf("a health check: got the status %d, want 200", got)
			}
		}
	})
}

func TestListenersLeaveRoomForWriters(t *testing.T) {
	const connections = 16
	onBothPorts(t, fmt.Sprintf("limits {\n http_connections = %d\n}", connections), func(t *testing.T, _ *testAgent, p port) {
		listeners := 0
		for i := range 2 * connections {
			accept := []string{"Accept: text/event-stream", "Accept: */*"}[i%2]
			if dialRaw(t, p.addr).ask(rawRequest(p.stream, accept)) == http.StatusOK {
				listeners++
			}
		}
		if got := dialRaw(t, p.addr).ask(p.putRequest(1)); got != http.StatusOK || listeners != connections*3/4 {
			t.Errorf("got the status %d beside %d listeners, want 200 beside %d", got, listeners, connections*3/4)
		}
	})
}

func TestStopFailsNoRequest(t *testing.T) {
	onBothPorts(t, "", func(t *testing.T, a *testAgent, p port) {
		listener := dialRaw(t, p.addr)
		io.WriteString(listener, rawRequest(p.stream))
		stream, err := http.ReadResponse(listener.responses, nil)
		if err != nil || stream.Header.Get("X-Accel-Buffering") != "no" {
			t.Fatalf("got %v, %v, want a stream that nginx does not buffer", stream, err)
		}
		// This request begins before the stop, and ends after it.
		slow, request := dialRaw(t, p.addr), p.putRequest(1, "Expect: 100-continue")
		header, body, _ := strings.Cut(request, "{")
		if got := slow.ask(header); got != http.StatusContinue {
			t.Fatalf("got the status %d, want 100", got)
		}
		a.onRemoved()
		if _, err := io.Copy(io.Discard, stream.Body); err != nil {
			t.Errorf("the stream has ended with %v, want its regular end", err)
		}
		io.WriteString(slow, "{"+body)
		if resp, err := http.ReadResponse(slow.responses, nil); err != nil || resp.StatusCode != http.StatusOK || !resp.Close {
			t.Errorf("got %v, %v, want 200 with Connection: close", resp, err)
		}
	})
}

func TestApplicationAdjustsItsServer(t *testing.T) {
	type key struct{}
	a := startAgent(t, "", Program{Setup: testRoutes, ConfigureHTTP: func(s *http.Server) {
		s.MaxHeaderBytes = 8 * maxHeaderBytes
		s.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, key{}, http.StatusTeapot)
		}
		s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(r.Context().Value(key{}).(int)) })
	}})
	request := rawRequest("GET /", "Long: "+strings.Repeat("x", 4*maxHeaderBytes))
	for addr, want := range map[string]int{a.publicAddr: http.StatusTeapot, a.addr: http.StatusRequestHeaderFieldsTooLarge} {
		if got := dialRaw(t, addr).ask(request); got != want {
			t.Errorf("got the status %d, want %d", got, want)
		}
	}
}
