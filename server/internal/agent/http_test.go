package agent

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/budget"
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
	a := &agent{log: hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard})}
	a.budget = new(budget.Budget)
	callers := newConnLimiter(a.log, &a.budget.HTTPHeaders, connections)
	s := a.newHTTPServer(withHold(callers, nil, h), callers)
	a.serve(s, limitedListener{l, callers})
	t.Cleanup(func() { s.Close(); a.serving.Wait() })
	return addr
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

func TestAdvertisedAddr(t *testing.T) {
	for advertise, want := range map[string]string{
		"fd00::1": "[fd00::1]:80", "[fd00::1]": "[fd00::1]:80", "[fd00::1]:9": "[fd00::1]:80", "host": "host:80", "host:9": "host:80",
	} {
		if got := advertisedAddr(&net.TCPAddr{IP: net.IPv6zero, Port: 80}, advertise); got != want {
			t.Errorf("advertise = %q: got %s, want %s", advertise, got, want)
		}
	}
}

func TestEventStreamOfApplicationEndsWithMember(t *testing.T) {
	running, stop := context.WithCancel(t.Context())
	routes := http.NewServeMux()
	routes.HandleFunc("/live", func(_ http.ResponseWriter, r *http.Request) { stop(); <-r.Context().Done() })
	routes.HandleFunc("/order", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Context().Err()) })
	h := withStreamsUntil(running, routes)
	r := httptest.NewRequest("GET", "/live", nil)
	r.Header.Set("Accept", "text/event-stream")
	h.ServeHTTP(httptest.NewRecorder(), r)

	w := httptest.NewRecorder()
	if h.ServeHTTP(w, httptest.NewRequest("GET", "/order", nil)); w.Body.String() != "<nil>" {
		t.Errorf("got the context error %s for another request, want none", w.Body)
	}
}
