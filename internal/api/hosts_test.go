package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// A member answers only requests for its own names, and only web pages that are listed.
func TestOnlyOwnNamesAreAnswered(t *testing.T) {
	certificate := func() (*tls.Certificate, error) {
		return &tls.Certificate{Leaf: &x509.Certificate{DNSNames: []string{"m1.example", "*.pods.example"},
			IPAddresses: []net.IP{net.IPv4(10, 9, 9, 9)}}}, nil
	}
	s := NewServer(devNode(t), Options{Hosts: []string{"api.example", "2001:db8::7"}, Origins: []string{"https://app.example"},
		Certificate: certificate})
	for _, x := range []struct{ host, origin, code string }{
		{"localhost:8620", "", ""},
		{"LocalHost.", "", ""},
		{"127.0.0.1:8620", "", ""},
		{"127.8.9.1", "", ""},
		{"[::1]:8620", "", ""},
		{"[::1]", "", ""},
		{"", "", ""},                // health checks over HTTP/1.0 send no host
		{"10.1.2.3:8620", "", ""},   // the address that the connection was made to
		{"[2001:db8::7]:1", "", ""}, // configured
		{"API.example:8620", "", ""},
		{"api.example", "https://app.example", ""},
		{"m1.example:8620", "", ""}, // in the certificate
		{"m1.pods.example", "", ""},
		{"10.9.9.9:8620", "", ""},
		{"m2.example", "", "wrong-host"},
		{"10.1.2.4", "", "wrong-host"},
		{"evil.example:8620", "", "wrong-host"},
		{"api.example.evil.example", "", "wrong-host"},
		{"localhost.evil.example", "", "wrong-host"},
		{"127.0.0.1.evil.example", "", "wrong-host"},
		{"evil.example", "http://evil.example", "wrong-host"},
		{"localhost", "https://evil.example", "wrong-origin"},
		{"localhost", "http://app.example", "wrong-origin"},
		{"localhost", "https://app.example:444", "wrong-origin"},
		{"localhost:8620", "http://localhost:8620", ""},             // the console
		{"localhost:8620", "http://localhost:8080", "wrong-origin"}, // a web page of another program on this machine
		{"localhost:8620", "https://localhost:8620", "wrong-origin"},
		{"localhost", "null", "wrong-origin"},
	} {
		if code := askAs(s, "GET /v1/status", x.host, x.origin); code != x.code {
			t.Errorf("host %q and origin %q: %q, want %q", x.host, x.origin, code, x.code)
		}
	}
	for _, r := range routes {
		for code, host := range map[string]string{"wrong-host": "evil.example", "wrong-origin": "localhost"} {
			if r.pattern == "GET /ui/" && code == "wrong-origin" {
				continue // see TestPageThatKnowsATokenIsAnswered
			}
			if got := askAs(s, r.pattern, host, "https://evil.example"); got != code {
				t.Errorf("%s: %q, want %q", r.pattern, got, code)
			}
		}
	}
}

// Only listed web pages can read answers. The browser's question before a request needs no token,
// because browsers send none with it.
func TestListedPagesReadAnswers(t *testing.T) {
	const page = "https://app.example"
	s := NewServer(devNode(t), Options{Origins: []string{page}, Grants: Grants{{Token: HashToken(operateToken), Right: Operate}}})
	for _, x := range []struct {
		verb, origin string
		status       int
		may          bool
	}{
		{http.MethodOptions, page, http.StatusNoContent, true},
		{http.MethodPost, page, http.StatusUnauthorized, true},
		{http.MethodOptions, "https://evil.example", http.StatusForbidden, false},
		{http.MethodPost, "https://evil.example", http.StatusForbidden, false},
		{http.MethodPost, "", http.StatusUnauthorized, false},
	} {
		r := httptest.NewRequest(x.verb, "http://localhost/v1/actors/counter/k/add", nil)
		if x.origin != "" {
			r.Header.Set("Origin", x.origin)
		}
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		h := w.Header()
		if w.Code != x.status || x.may != (h.Get("Access-Control-Allow-Origin") == x.origin && x.origin != "") {
			t.Errorf("%s of a page of %q: %d, %v", x.verb, x.origin, w.Code, h)
		}
		allowed := h.Get("Access-Control-Allow-Headers")
		if (x.status == http.StatusNoContent) != strings.Contains(allowed, "Authorization, Content-Type, "+idHeader) ||
			allowed != "" && !strings.Contains(allowed, "Last-Event-ID") {
			t.Errorf("%s of a page of %q may send the headers %q", x.verb, x.origin, allowed)
		}
	}
}

// Behind a proxy that replaces Host, a page has to show that it knows a valid token.
func TestPageThatKnowsATokenIsAnswered(t *testing.T) {
	n := devNode(t)
	withTokens := NewServer(n, Options{Grants: Grants{{Token: HashToken(operateToken), Right: Operate}}})
	for name, x := range map[string]struct {
		s    *Server
		end  string
		want int
	}{
		"the console":           {withTokens, "-operate", http.StatusOK},
		"a proxy adds a token":  {withTokens, "", http.StatusForbidden},
		"and the page guesses":  {withTokens, "12345678", http.StatusForbidden},
		"or guesses one letter": {withTokens, "e", http.StatusForbidden},
		"there are no tokens":   {NewServer(n, Options{}), "-operate", http.StatusForbidden},
	} {
		r := httptest.NewRequest(http.MethodPost, "http://localhost/v1/actors/counter/k/add", strings.NewReader(`{"delta":1}`))
		r.Header.Set("Origin", "http://balancer.example")
		r.Header.Set("Authorization", "Bearer "+operateToken)
		r.Header.Set(tokenEndHeader, x.end)
		w := httptest.NewRecorder()
		if x.s.ServeHTTP(w, r); w.Code != x.want {
			t.Errorf("%s: got %d %s, want %d", name, w.Code, w.Body, x.want)
		}
	}

	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "http://localhost/ui/console.js", nil)
	r.Header.Set("Origin", "http://balancer.example")
	if withTokens.ServeHTTP(w, r); w.Code != http.StatusOK || w.Header().Get("Access-Control-Allow-Origin") != "" {
		t.Errorf("a script of the console: got %d, %v, want 200 without CORS", w.Code, w.Header())
	}
}

// askAs sends a request like a browser, and returns the code of the problem, or "".
func askAs(s *Server, pattern, host, origin string) string {
	verb, path, _ := strings.Cut(pattern, " ")
	local := &net.TCPAddr{IP: net.IPv4(10, 1, 2, 3), Port: 8620}
	r := httptest.NewRequestWithContext(context.WithValue(context.Background(), http.LocalAddrContextKey, local), verb, path, nil)
	r.Host = host
	if origin != "" {
		r.Header.Set("Origin", origin)
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	var p Problem
	json.Unmarshal(w.Body.Bytes(), &p)
	return p.Code
}
