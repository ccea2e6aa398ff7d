package agent

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/internal/test/testenv"
)

// pipeListener accepts the connections that dial makes, for tests in virtual time.
type pipeListener struct {
	conns chan net.Conn
	ctx   context.Context
	close context.CancelFunc
}

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l pipeListener) Close() error { l.close(); return nil }

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// send makes a connection, sends text on it, and waits until the server has reacted.
func (l pipeListener) send(text string) rawCaller {
	near, far := net.Pipe()
	context.AfterFunc(l.ctx, func() { near.Close() })
	l.conns <- far
	if text != "" {
		io.WriteString(near, text)
	}
	synctest.Wait()
	return rawCaller{near, bufio.NewReader(near)}
}

func (l pipeListener) client(isHTTP2 bool) *http.Client {
	var protocols http.Protocols
	protocols.SetHTTP1(!isHTTP2)
	protocols.SetUnencryptedHTTP2(isHTTP2)
	return &http.Client{Transport: &http.Transport{Protocols: &protocols,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			l.conns <- far
			return near, nil
		}}}
}

// withVirtualServer runs f in virtual time, with a server for h.
func withVirtualServer(t *testing.T, h http.HandlerFunc, connections int, f func(*testing.T, pipeListener)) {
	testenv.VirtualTime(t, func(t *testing.T) {
		l := pipeListener{conns: make(chan net.Conn)}
		l.ctx, l.close = context.WithCancel(t.Context())
		t.Cleanup(func() { time.Sleep(time.Second) }) // net/http lingers after an unread body
		serveOn(t, l, h, connections)
		f(t, l)
	})
}

func TestStreamsLast(t *testing.T) {
	const pause = 2 * responseTimeout
	for name, c := range map[string]struct {
		media, first string
		hasDeadlines bool
		wantsComment bool
	}{
		"events":               {media: "text/event-stream; charset=utf-8", first: "data: a\n\n", wantsComment: true},
		"with own deadlines":   {media: "text/event-stream", first: "data: a\r\n\r\n", hasDeadlines: true, wantsComment: true},
		"inside of an event":   {media: "text/event-stream", first: "data: a\n"},
		"another kind of text": {media: "application/x-ndjson", first: "{}\n\n"},
	} {
		h := func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", c.media)
			for _, text := range []string{c.first, "last"} {
				if c.hasDeadlines {
					http.NewResponseController(w).SetWriteDeadline(time.Now().Add(pause / 10))
				}
				io.WriteString(w, text)
				w.(http.Flusher).Flush()
				time.Sleep(pause)
			}
		}
		for _, isHTTP2 := range []bool{false, true} {
			if isHTTP2 && c.hasDeadlines {
				continue // the handler's deadline ends an idle stream of HTTP/2
			}
			withVirtualServer(t, h, 8, func(t *testing.T, l pipeListener) {
				resp, err := l.client(isHTTP2).Get("http://localhost/")
				if err != nil {
					t.Fatal(err)
				}
				defer resp.Body.Close()
				text, err := io.ReadAll(resp.Body)
				comments := strings.Count(string(text), ":\n\n")
				if got := strings.ReplaceAll(string(text), ":\n\n", ""); got != c.first+"last" || err != nil {
					t.Errorf("%s, HTTP/2 %t: got %q, %v, want all of the stream", name, isHTTP2, got, err)
				}
				if c.wantsComment && comments < int(pause/(2*keepAliveInterval)) || !c.wantsComment && comments > 0 {
					t.Errorf("%s, HTTP/2 %t: got %d comments", name, isHTTP2, comments)
				}
			})
		}
	}
}

func TestStreamOfStalledReaderEnds(t *testing.T) {
	hasEnded := false
	h := func(w http.ResponseWriter, r *http.Request) { streams(w, r); hasEnded = true }
	withVirtualServer(t, h, 8, func(t *testing.T, l pipeListener) {
		l.send(rawRequest("GET /events"))
		time.Sleep(streamWriteTimeout)
		if synctest.Wait(); !hasEnded {
			t.Error("the handler still runs")
		}
	})
}

func TestIdleConnectionOutlastsProxies(t *testing.T) {
	withVirtualServer(t, streams, 8, func(t *testing.T, l pipeListener) {
		c := l.send("")
		for range 2 {
			if got := c.ask(rawRequest("GET /")); got != http.StatusOK {
				t.Errorf("got the status %d, want 200", got)
			}
			time.Sleep(10 * time.Minute)
		}
	})
}

func TestWaitingRequestsKeepNoWriterOut(t *testing.T) {
	const connections = 16
	h := func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			io.Copy(io.Discard, r.Body)
		}
		streams(w, r)
	}
	cookie := "Cookie: " + strings.Repeat("c", 7000)
	for name, sent := range map[string]string{
		"long poll":         rawRequest("GET /poll"),
		"upload":            rawRequest("POST /", "Content-Length: 100"),
		"ignored body":      rawRequest("PUT /", "Content-Length: 100"),
		"unread response":   rawRequest("DELETE /"),
		"unfinished header": strings.TrimSuffix(rawRequest("GET /", cookie), "\r\n"),
	} {
		withVirtualServer(t, h, connections, func(t *testing.T, l pipeListener) {
			for range 2 * connections {
				l.send(sent)
				time.Sleep(time.Millisecond)
			}
			time.Sleep(writeStallTime)
			if got := l.send("").ask(rawRequest("POST /", cookie)); got != http.StatusOK {
				t.Errorf("%s: got the status %d, want 200", name, got)
			}
		})
	}
}

// The requests of one connection count one by one, and are evicted one by one.
func TestLimitsHoldForHTTP2(t *testing.T) {
	const connections = 32
	h := func(w http.ResponseWriter, r *http.Request) { io.Copy(io.Discard, r.Body); streams(w, r) }
	withVirtualServer(t, h, connections, func(t *testing.T, l pipeListener) {
		c := l.client(true)
		send := func(method, path string, body io.Reader) *http.Response {
			q, _ := http.NewRequestWithContext(t.Context(), method, "http://localhost"+path, body)
			resp, err := c.Do(q)
			if err != nil {
				return &http.Response{Status: err.Error()}
			}
			return resp
		}
		first := send(http.MethodGet, "/events", nil)
		for range 2 * connections {
			r, w := io.Pipe()
			defer w.Close()
			go send(http.MethodPost, "/", r)
			synctest.Wait()
		}
		statuses := map[int]int{}
		for range connections {
			statuses[send(http.MethodGet, "/events", nil).StatusCode]++
		}
		if statuses[http.StatusOK] == 0 || statuses[http.StatusOK] > connections*3/4 {
			t.Errorf("got the statuses %v, want 200 for at most %d streams", statuses, connections*3/4)
		}
		if got := send(http.MethodPost, "/", nil); got.StatusCode != http.StatusOK {
			t.Errorf("a write: got %s, want 200", got.Status)
		}
		var comment string
		if _, err := fmt.Fscan(first.Body, &comment); err != nil {
			t.Errorf("the first stream has ended: %v", err)
		}
	})
}
