package api

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/codec"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
)

// uploadServer serves the API of a member whose account for bodies has the given size, over HTTP/1 and HTTP/2.
func uploadServer(t *testing.T, bytes int) (s *Server, dial func() net.Conn) {
	s = NewServer(chainmailtest.New(t, chainmailtest.Options{Members: 1}).Node(0), Options{})
	s.long.budget.HTTPRequests.SetLimit(bytes)
	web, l := &http.Server{Handler: s, Protocols: new(http.Protocols)}, pipeListener{conns: make(chan net.Conn)}
	web.Protocols.SetHTTP1(true)
	web.Protocols.SetUnencryptedHTTP2(true)
	go web.Serve(l)
	t.Cleanup(func() { web.Close(); time.Sleep(time.Second) }) // net/http lingers after an unread body
	return s, func() net.Conn {
		near, far := net.Pipe()
		t.Cleanup(func() { near.Close() })
		l.conns <- far
		return near
	}
}

func kvBody(bytes int) string { return `{"value":"` + strings.Repeat("x", bytes) + `"}` }

func TestAnnouncedBytesTakeNoMemory(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s, dial := uploadServer(t, 1<<20)
		for _, line := range []string{"GET /ui/console.css", "GET /livez", "GET /v1/status", "POST /v1/actors/kv/k/put"} {
			fmt.Fprintf(dial(), "%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: 250000\r\n\r\n{", line)
		}
		synctest.Wait()
		if got := s.long.budget.HTTPRequests.Used(); got != 0 {
			t.Errorf("got %d bytes, want 0", got)
		}
	})
}

func TestSlowUploadsKeepNobodyOut(t *testing.T) {
	const size, fitting, uploads = 64 << 10, 4, 20
	for _, isHTTP2 := range []bool{false, true} {
		for _, isTrickling := range []bool{false, true} {
			testenv.VirtualTime(t, func(t *testing.T) {
				s, dial := uploadServer(t, fitting*size)
				var protocols http.Protocols
				protocols.SetHTTP1(!isHTTP2)
				protocols.SetUnencryptedHTTP2(isHTTP2)
				c := http.Client{Transport: &http.Transport{Protocols: &protocols,
					DialContext: func(context.Context, string, string) (net.Conn, error) { return dial(), nil }}}
				put := func(body io.Reader) int {
					resp, err := c.Post("http://localhost/v1/actors/kv/k/put", jsonMedia, body)
					if err != nil {
						return 0
					}
					resp.Body.Close()
					return resp.StatusCode
				}
				evicted := make(chan int, uploads)
				for range uploads {
					r, w := io.Pipe()
					defer r.Close()
					go func() { evicted <- put(r) }()
					go func() {
						_, err := io.WriteString(w, kvBody(2 * size)[:size])
						for ; isTrickling && err == nil; time.Sleep(10 * time.Millisecond) {
							_, err = io.WriteString(w, "x")
						}
					}()
					time.Sleep(time.Millisecond)
				}
				if got := put(strings.NewReader(kvBody(2 * fitting * size))); got != http.StatusOK {
					t.Errorf("HTTP/2 %t, trickling %t: got the status %d, want 200", isHTTP2, isTrickling, got)
				}
				time.Sleep(bodyPatience)
				if got := s.long.budget.HTTPRequests.Used(); got > (fitting+2)*size {
					t.Errorf("HTTP/2 %t, trickling %t: got %d bytes, want about %d", isHTTP2, isTrickling, got, fitting*size)
				}
			})
		}
	}
}

func TestEvictedUploadIsTold(t *testing.T) {
	const size = 2 * budget.SmallBytes
	testenv.VirtualTime(t, func(t *testing.T) {
		s, dial := uploadServer(t, size)
		stalled, body := dial(), kvBody(size)
		// Its value is complete, but not its body.
		fmt.Fprintf(stalled, "POST /v1/actors/kv/k/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(body)+1, body)
		synctest.Wait()
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost/v1/actors/kv/other/put", strings.NewReader(body)))
		resp, err := http.ReadResponse(bufio.NewReader(stalled), nil)
		if err != nil || resp.StatusCode != http.StatusTooManyRequests || !resp.Close || w.Code != http.StatusOK {
			t.Errorf("got %v, %v, and %d for the other upload, want 429 with a close, and 200", resp, err, w.Code)
		}
		if got := s.long.budget.HTTPRequests.Used(); got != 0 {
			t.Errorf("got %d bytes afterwards, want 0", got)
		}
	})
}

// Decoded, short values take many times their text. They count from then on, and not while they stall.
func TestDecodedValuesTakeMemory(t *testing.T) {
	const values = 10_000
	body := `{"rows":[{"state":[` + strings.Repeat("{},", values) + "{}]}]}"
	testenv.VirtualTime(t, func(t *testing.T) {
		s, dial := uploadServer(t, 1<<20)
		account, conn := &s.long.budget.HTTPRequests, dial()
		fmt.Fprintf(conn, "POST /v1/import/kv HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n", len(body)+1)
		for _, step := range []struct {
			text string
			want int
		}{{body[:len(body)-1], len(body) - 1}, {"}", len(body) + (values+4)*valueBytes}, {" ", 0}} {
			io.WriteString(conn, step.text)
			synctest.Wait()
			if got := account.Used(); got != step.want {
				t.Errorf("after %.10q: got %d bytes, want %d", step.text, got, step.want)
			}
		}
	})
}

func TestFullAccountRefusesOnlyLargeBodies(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s, _ := uploadServer(t, 1<<20)
		s.long.budget.HTTPRequests.Charge(1 << 20)
		for size, want := range map[int]int{100: http.StatusOK, budget.SmallBytes: http.StatusTooManyRequests} {
			w := httptest.NewRecorder()
			s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost/v1/actors/kv/k/put", strings.NewReader(kvBody(size))))
			if w.Code != want || want != http.StatusOK && !strings.Contains(w.Body.String(), "queued_bytes") {
				t.Errorf("a value of %d bytes: got %d %s, want %d", size, w.Code, w.Body, want)
			}
		}
	})
}

func TestLargestMessageGetsThrough(t *testing.T) {
	const maxMessage, size = 512 << 10, 512<<10 - 16 // the encoding needs the rest
	sink := actor.NewType("sink", actor.Options[struct{}]{})
	actor.Handle(sink, "text", func(_ context.Context, _ *struct{}, m string) (int, error) { return len(m), nil })
	actor.Handle(sink, "bytes", func(_ context.Context, _ *struct{}, m []byte) (int, error) { return len(m), nil })
	actor.Handle(sink, "list", func(_ context.Context, _ *struct{}, m []int) (int, error) { return len(m), nil })
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{sink},
		Limits: chainmail.Limits{State: maxMessage}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	s := NewServer(n, Options{})
	for _, c := range []struct{ method, body, want string }{
		{"text", `"` + strings.Repeat(`\u0001`, size) + `"`, fmt.Sprint(size)},
		{"bytes", `"` + base64.StdEncoding.EncodeToString(make([]byte, size)) + `"`, fmt.Sprint(size)},
		{"text", `"` + strings.Repeat("x", 7*maxMessage) + `"`, "the body exceeds"},
		{"list", "[" + strings.Repeat("0,", codec.MaxJSONValues) + "0]", "JSON values"},
	} {
		w := httptest.NewRecorder()
		target := "http://localhost/v1/actors/sink/k/" + c.method + "?timeout=1m" // the race detector reads JSON slowly
		s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, target, strings.NewReader(c.body)))
		if !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s of %d bytes: got %d %.200s, want %s", c.method, len(c.body), w.Code, w.Body, c.want)
		}
	}
}

func TestValuesAreCounted(t *testing.T) {
	for text, want := range map[string]int{
		`["a,b","\",","\\",1]`: 4,
		`["[{",[ ],{}]`:        3,
		`[[[{"a": [1]}]]]`:     5,
	} {
		c := valueCounter{Reader: strings.NewReader(text)}
		if _, err := io.ReadAll(&c); err != nil || c.Values != want {
			t.Errorf("%s: got %d values in the outermost one, %v, want %d", text, c.Values, err, want)
		}
	}
}
