package integration

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/pki/certs"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

const stalledToken = "the-token-of-the-stalled-callers"

// stalledPort is an HTTP port of a member, with its route for a write.
type stalledPort struct {
	t         *testing.T
	addr, put string
	tls       *tls.Config // without a certificate; nil for plain HTTP
}

// While 1,000 connections of strangers and 100 uploads stall at a port, a member with 256 MiB takes puts of
// 1 MiB there, and answers health checks. The port of the application also has 1,000 listeners.
func TestStalledCallersKeepNobodyOut(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	binary := build(t, "..", "./integration/internal/member/full")
	for _, name := range []string{"api", "api with TLS", "application"} {
		t.Run(name, func(t *testing.T) {
			public, err := process.Addresses(1)
			if err != nil {
				t.Fatal(err)
			}
			set := process.Settings{Store: "pebble", Multiplier: 1, Token: stalledToken,
				Extra: fmt.Sprintf("public_addr = %q\nlimits {\n  memory = \"%d\"\n}\nring {\n  replicas = 1\n}\n", public[0], memoryLimit)}
			if name == "api with TLS" {
				set.Certs = t.TempDir()
				if _, err := certs.CreateCA(set.Certs, certs.CALifetime); err != nil {
					t.Fatal(err)
				}
			}
			c := startClusterWith(t, binary, 1, set, nil)
			m := c.members[0]
			health := stalledPort{t: t, addr: m.HTTP, put: "/v1/actors/kv/k/put"}
			if c.tls != nil {
				health.tls = &tls.Config{RootCAs: c.tls.RootCAs, ServerName: "localhost"}
			}
			p := health
			var streams []io.Reader
			if name == "application" {
				p = stalledPort{t: t, addr: public[0], put: "/measure/k"}
				before := anonymousBytes(m)
				for range 1000 {
					streams = append(streams, p.ask(http.MethodGet, "/events", ""))
				}
				t.Logf("an idle stream takes %d KiB", (anonymousBytes(m)-before)/1000>>10)
			}
			put := func(value string) { io.Copy(io.Discard, p.ask(http.MethodPost, p.put, `{"value":"`+value+`"}`)) }
			for range 3 { // unfinished headers time out, so they come again
				p.stall()
				for range 3 {
					put(strings.Repeat("x", 1<<20))
					health.ask(http.MethodGet, "/livez", "")
					health.ask(http.MethodGet, "/readyz", "")
				}
			}
			put(strings.Repeat(`\u0001`, 1<<20))
			if p.put == "/measure/k" {
				put(strings.Repeat(`\u0001`, 4<<20-100))
			}
			bytes := anonymousBytes(m)
			if t.Logf("the member has %d MiB", bytes>>20); bytes > memoryLimit*11/10 {
				t.Errorf("got %d MiB, want at most 1.1 times %d MiB", bytes>>20, memoryLimit>>20)
			}
			if len(streams) > 0 {
				c.must(m.Signal(syscall.SIGTERM))
			}
			for i, stream := range streams {
				if _, err := io.Copy(io.Discard, stream); err != nil {
					t.Fatalf("stream %d has ended with %v, want its regular end", i, err)
				}
			}
		})
	}
}

// ask sends a request with the token on a new connection, and returns the body of its response 200.
func (p stalledPort) ask(method, path, body string) io.Reader {
	p.t.Helper()
	scheme := "http://"
	if p.tls != nil {
		scheme = "https://"
	}
	q, _ := http.NewRequestWithContext(p.t.Context(), method, scheme+p.addr+path, strings.NewReader(body))
	q.Header.Set("Authorization", "Bearer "+stalledToken)
	q.Header.Set("Cookie", strings.Repeat("c", 5000))
	resp, err := (&http.Transport{TLSClientConfig: p.tls, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		p.t.Fatalf("%s %s: %v", method, path, err)
	}
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(resp.Body)
		p.t.Fatalf("%s %s: got %s %s, want 200", method, path, resp.Status, text)
	}
	return resp.Body
}

// stall opens the connections of the strangers, and the uploads. Half of those trickle.
func (p stalledPort) stall() {
	const head, beforeHandshake = " HTTP/1.1\r\nHost: localhost\r\n", "\x16\x03\x01\x3f\xff\x01\x00\xff\xff"
	strangers := []string{
		"", beforeHandshake + strings.Repeat("x", 10_000),
		"GET /livez" + head + "Cookie: " + strings.Repeat("c", 8000),
		"GET /ui/console.css" + head + "Content-Length: 250000\r\n\r\n",
		"POST " + p.put + head + "Content-Length: 1000000\r\n\r\n",
	}
	for i := range 1000 {
		text := strangers[i%len(strangers)]
		p.open(text, strings.Contains(text, head))
	}
	for i := range 100 {
		conn := p.open("POST "+p.put+head+"Authorization: Bearer "+stalledToken+"\r\nContent-Length: 2000000\r\n"+
			"Expect: 100-continue\r\n\r\n", true)
		// Without this wait, the member could begin the next put before this upload.
		if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, "100") {
			p.t.Fatalf("upload %d: got %q, %v, want the status 100", i, line, err)
		}
		io.WriteString(conn, `{"value":"`+strings.Repeat("x", i*10_000))
		go func() {
			for err := error(nil); i%2 == 0 && err == nil; time.Sleep(50 * time.Millisecond) {
				_, err = io.WriteString(conn, "x")
			}
		}()
	}
}

// open sends text on a connection that stays open until the test ends. The member may close it at any time.
func (p stalledPort) open(text string, isRequest bool) net.Conn {
	conn, err := net.Dial("tcp", p.addr)
	if err != nil {
		p.t.Fatal(err)
	}
	raw := conn
	context.AfterFunc(p.t.Context(), func() { raw.Close() })
	if isRequest && p.tls != nil {
		conn = tls.Client(conn, p.tls)
	}
	io.WriteString(conn, text)
	return conn
}
