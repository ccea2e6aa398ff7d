package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// handlerTransport passes requests to a handler, without a network.
type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h(w, r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

// clientOfHandler returns a client whose endpoints, inside://HOST, all lead to h.
func clientOfHandler(h http.HandlerFunc, hosts ...string) *Client {
	transport := &http.Transport{}
	transport.RegisterProtocol("inside", handlerTransport(h))
	return NewClient(mapSlice(hosts, func(host string) string { return "inside://" + host }), "", transport)
}

// likeNginx returns a client of s through a proxy that treats requests as nginx does below a path prefix.
func likeNginx(s *Server) *Client {
	return clientOfHandler(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > 1<<20 {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		r = r.Clone(r.Context())
		r.URL.Path = path.Clean(r.URL.Path)
		r.URL.RawPath = ""
		s.ServeHTTP(w, r)
	}, "localhost")
}

func withTimeout(t *testing.T, d time.Duration) context.Context {
	ctx, done := context.WithTimeout(t.Context(), d)
	t.Cleanup(done)
	return ctx
}

func TestKeysSurviveACleanedPath(t *testing.T) {
	c := likeNginx(NewServer(devNode(t), Options{}))
	ctx := withTimeout(t, time.Minute)
	for _, key := range nasty {
		if _, err := c.Put(ctx, key, []byte(key)); err != nil {
			t.Errorf("put %q: %v", key, err)
		}
	}
	for _, key := range nasty {
		if got, _, err := c.Get(ctx, key); err != nil || string(got) != key {
			t.Errorf("get %q: got %q, %v", key, got, err)
		}
		if _, err := DeleteState.At("kv", key).Call(ctx, c, nil); err != nil {
			t.Errorf("delete %q: %v", key, err)
		}
	}
	if p, err := c.List(ctx, "kv", "", "", 100); err != nil || len(p.Items) > 0 {
		t.Errorf("got %v, %v, want no keys left", p, err)
	}
}

// Options.Allow sees a key of the query in the path, and no request names two keys.
func TestKeyInQuery(t *testing.T) {
	s := NewServer(devNode(t), Options{Allow: func(r *http.Request) Right {
		if r.PathValue("key") == "secret" || strings.Contains(r.URL.Path, "/private/") {
			return Open
		}
		return Operate
	}})
	for target, want := range map[string]int{
		"actors/counter/get?key=a&timeout=1m": http.StatusOK,
		"copies/kv?key=..":                    http.StatusOK,
		"actors/counter/get?key=secret":       http.StatusUnauthorized,
		"states/kv?key=private%2Fa":           http.StatusUnauthorized,
		"watch/kv?key=secret":                 http.StatusUnauthorized,
		"watch/kv?key=a&prefix=b":             http.StatusBadRequest,
		"actors/counter/a/get?key=b":          http.StatusBadRequest,
		"states/kv%2Fa?key=b":                 http.StatusBadRequest,
		"actors/counter/get?key=a&key=b":      http.StatusBadRequest,
		"actors/counter/get?key=a&b;c":        http.StatusBadRequest,
		"actors/counter/get?key=":             http.StatusUnprocessableEntity,
		"actors/counter?key=a":                http.StatusNotFound,
		"states/?key=a":                       http.StatusNotFound,
	} {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost/v1/"+target, nil))
		if w.Code != want {
			t.Errorf("%s: got %d %s, want %d", target, w.Code, w.Body, want)
		}
	}
}

func TestLargeValuePassesABodyLimit(t *testing.T) {
	s := NewServer(devNode(t), Options{})
	c := likeNginx(s)
	ctx := withTimeout(t, time.Minute)
	value := make([]byte, 1<<20)
	rand.NewChaCha8([32]byte{}).Read(value)
	if _, err := c.Put(ctx, "k", value[:1000<<10]); err != nil {
		t.Fatal(err)
	}
	_, err := c.Put(ctx, "k", value)
	if p, ok := errors.AsType[*Problem](err); !ok || p.UnknownOutcome || !strings.Contains(p.Hint, "client_max_body_size") {
		t.Errorf("1 MiB of random bytes: got %#v, want a refusal that names the limit", err)
	}
	if got, _, err := c.Get(ctx, "k"); err != nil || !bytes.Equal(got, value[:1000<<10]) {
		t.Errorf("got %d bytes, %v, want the first value", len(got), err)
	}

	small := compress([]byte(`{"value":"x"}`))
	for name, body := range map[string][]byte{
		"too large": compress([]byte(`{"value":"x"` + strings.Repeat(" ", int(maxMessageBody(s.long.budget, 0))) + "}")),
		"cut off":   small[:len(small)-1],
	} {
		r := httptest.NewRequest(http.MethodPost, "http://localhost/v1/actors/kv/k/put", bytes.NewReader(body))
		r.Header.Set(encodingHeader, gzipEncoding)
		w := httptest.NewRecorder()
		if s.ServeHTTP(w, r); w.Code != http.StatusBadRequest {
			t.Errorf("%s: got %d %s, want 400", name, w.Code, w.Body)
		}
	}
}

func TestGatewayFailures(t *testing.T) {
	for _, x := range []struct {
		name       string
		call       func(context.Context, *Client) error
		isRepeated bool
		want       error // if the failure lasts
	}{
		{"read", func(ctx context.Context, c *Client) error {
			_, err := c.Count(ctx, "k")
			return err
		}, true, rpc.ErrUnavailable},
		{"watch", func(ctx context.Context, c *Client) error {
			for _, err := range c.Watch(context.WithoutCancel(ctx), "kv", "k") { // it must end by itself
				return err
			}
			return nil
		}, true, rpc.ErrUnavailable},
		{"write with a request ID", func(ctx context.Context, c *Client) error {
			return c.Ask(ctx, "order", "k", "signal:plan", false, nil, nil)
		}, true, rpc.ErrUnknownOutcome},
		{"other write", func(ctx context.Context, c *Client) error {
			_, err := Subscribe.At("t").Call(ctx, c, Subscription{})
			return err
		}, false, rpc.ErrUnknownOutcome},
	} {
		for status, body := range map[int]string{502: "<html>try HTTPS</html>", 503: "", 504: `{"code":"unavailable"}`} {
			t.Run(fmt.Sprint(x.name, "/", status), func(t *testing.T) {
				testenv.VirtualTime(t, func(t *testing.T) {
					failures := 1
					c := clientOfHandler(func(w http.ResponseWriter, r *http.Request) {
						if failures--; failures >= 0 {
							time.Sleep(3 * time.Second) // as HAProxy with its retries
							http.Error(w, body, status)
						} else if strings.HasPrefix(r.URL.Path, "/v1/watch/") {
							io.WriteString(w, "data: {}\n\n")
						} else {
							io.WriteString(w, "{}")
						}
					}, "proxy")
					c.FailFast = true
					if err := x.call(withTimeout(t, 10*time.Second), c); (err == nil) != x.isRepeated {
						t.Errorf("one failure: got %v, want a repeat: %t", err, x.isRepeated)
					}
					failures = 1000
					if err := x.call(withTimeout(t, 10*time.Second), c); !errors.Is(err, x.want) || failures < 0 {
						t.Errorf("lasting failure: got %v, want %v", err, x.want)
					}
				})
			})
		}
	}
}

func TestProxyWithoutMembersIsSkipped(t *testing.T) {
	c := clientOfHandler(func(w http.ResponseWriter, r *http.Request) {
		if r.Host == "proxy" {
			w.WriteHeader(http.StatusBadGateway)
		}
	}, "proxy", "member")
	c.SkipSilent(t.Context())
	if got := c.Endpoints()[0]; got != "inside://member" {
		t.Errorf("got %s first, want the member", got)
	}
}

func TestRedirectDoesNotTurnAWriteIntoARead(t *testing.T) {
	c := clientOfHandler(func(w http.ResponseWriter, r *http.Request) {
		if r.Host == "proxy" {
			http.Redirect(w, r, "inside://secure"+r.URL.Path, http.StatusMovedPermanently)
			return
		}
		io.WriteString(w, "{}")
	}, "proxy")
	if _, err := DeleteState.At("kv", "k").Call(t.Context(), c, nil); err == nil || !strings.Contains(err.Error(), "secure") {
		t.Errorf("got %v, want an error with the location", err)
	}
}

// The first member answers just before the deadline. An attempt at the next one could only time out.
func TestUnavailableStaysClearWithSeveralEndpoints(t *testing.T) {
	for _, timeout := range []time.Duration{100 * time.Millisecond, time.Second, 10 * time.Second} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := clientOfHandler(func(w http.ResponseWriter, r *http.Request) {
				wait, _ := durationParam(r, "timeout", 0)
				time.Sleep(wait + 5*time.Millisecond)
				writeProblem(w, problem("unavailable", "no majority"))
			}, "m1", "m2", "m3")
			if _, err := c.Add(withTimeout(t, timeout), "k", 1); !errors.Is(err, rpc.ErrUnavailable) {
				t.Errorf("within %s: got %v, want unavailable", timeout, err)
			}
		})
	}
}

func TestWriteWithoutConnectionHasKnownOutcome(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		transport := &http.Transport{}
		c := NewClient([]string{"m1:1"}, "", transport)
		transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
			<-t.Context().Done()
			return nil, t.Context().Err()
		}
		if _, err := c.Add(withTimeout(t, time.Second), "k", 1); !errors.Is(err, ErrNoEndpoint) {
			t.Errorf("got %v, want ErrNoEndpoint", err)
		}
	})
}

func TestEventsResumeAtAnotherMember(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		event := func(seq, second int, text string) string {
			return fmt.Sprintf(`data: {"seq":%d,"at":"2026-01-01T00:00:0%dZ","text":%q}`+"\n\n", seq, second, text)
		}
		c := clientOfHandler(func(w http.ResponseWriter, r *http.Request) {
			io.WriteString(w, map[string]string{
				"m1": event(7, 1, "a") + event(8, 1, "b") + ":\n\n",
				"m2": event(1, 1, "b") + event(2, 2, "c") + event(3, 2, "d"),
			}[r.Host])
		}, "m1", "m2")
		var got []string
		for e, err := range c.Events(withTimeout(t, time.Second), true) {
			if err == nil {
				got = append(got, e.Text)
			}
		}
		if want := []string{"a", "b", "c", "d"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// A proxy buffers a stream unless it is told not to, and ends a response that is silent for 50 s.
func TestLongResponsesSuitAProxy(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := NewServer(chainmailtest.New(t, chainmailtest.Options{Members: 1}).Node(0), Options{})
		defer s.Close()
		get := func(target string) *flushRecorder {
			w := &flushRecorder{ResponseRecorder: httptest.NewRecorder(), began: time.Now()}
			r := httptest.NewRequestWithContext(withTimeout(t, time.Minute), http.MethodGet, "http://localhost/v1/"+target, nil)
			r.ProtoMinor = 0
			s.ServeHTTP(w, r)
			return w
		}
		for _, target := range []string{"events", "watch/kv/k", "watch/kv"} {
			if w := get(target); w.Header().Get("X-Accel-Buffering") != "no" || len(w.flushes) < 10 {
				t.Errorf("%s: got the headers %v and the flushes %q, want no buffering, and heartbeats", target, w.Header(), w.flushes)
			}
		}
		w := get("placement?index=1000000&wait=5m")
		if took := time.Since(w.began); took != maxProxiedWait || w.Header().Get("Content-Length") != fmt.Sprint(w.Body.Len()) {
			t.Errorf("a blocking query: got the headers %v after %s, want a length after %s", w.Header(), took, maxProxiedWait)
		}
	})
}

func TestLeaveIsRefusedByAnotherMember(t *testing.T) {
	c := likeNginx(NewServer(devNode(t), Options{Leave: func(uint64) {}}))
	for member, want := range map[string]string{"other": "rejected", "dev": "last-member"} {
		_, err := Leave.Call(CallOptions{Member: member}.In(t.Context()), c, nil)
		if p, ok := errors.AsType[*Problem](err); !ok || p.Code != want {
			t.Errorf("for the member %s: got %v, want %s", member, err, want)
		}
	}
}
