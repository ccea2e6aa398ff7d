package api

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/coordinator"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
)

const readToken, operateToken = "read-token-read-token", "operate-token-operate"

// nothing is the right of callers that may not even use the routes with the right Open.
const nothing = Right(255)

// servers are servers with tokens or certificates, each with its callers and their rights. A caller
// is a token, or the URI of a certificate.
var servers = map[string]struct {
	opt     Options
	callers map[string]Right
}{
	"tokens": {Options{Grants: Grants{
		{Token: HashToken(readToken), Right: Read}, {Token: HashToken(operateToken), Right: Operate},
	}}, map[string]Right{
		"": Open, "wrong": Open, readToken: Read, operateToken: Operate, "chainmail://prod/admin/a": Open,
	}},
	"token file": {Options{Cluster: "prod", Grants: Grants{
		{Token: HashToken(readToken), Right: Read}, {Certificate: "client/a", Right: Read},
		{Certificate: "admin/a", Right: Operate}, {Certificate: "admin/expired", Right: Operate},
	}}, map[string]Right{
		"": Open, readToken: Read, "client/a": Open, "admin/a": Open,
		"chainmail://prod/client/a": Read, "chainmail://prod/admin/a": Operate,
		"chainmail://prod/admin/b": Open, "chainmail://other/admin/a": Open, "chainmail://prod/member/a": Open,
		"chainmail://prod/member/dev": Open, "chainmail://prod/admin/expired": Open,
	}},
	"certificates": {Options{Cluster: "prod"}, map[string]Right{
		"": nothing, operateToken: nothing, "chainmail://prod/client/a": Write, "chainmail://prod/admin/a": Operate,
		"chainmail://prod/metrics/a": Metrics, "chainmail://other/metrics/a": nothing,
		"chainmail://prod/member/dev": Operate, "chainmail://prod/member/stranger": nothing,
		"chainmail://other/client/a": nothing, "chainmail://other/admin/a": nothing,
		"chainmail://other/member/a": nothing, "chainmail://prod/root/a": nothing,
		"chainmail://prod/admin/a/b": nothing, "chainmail://prod/admin/": nothing,
		"https://prod/admin/a": nothing, "chainmail://prod.other/admin/a": nothing,
		"chainmail://prod/member/revoked": nothing, "chainmail://prod/admin/expired": nothing,
	}},
	"open": {Options{}, map[string]Right{"": Operate}},
}

func (r Right) includes(needs Right) bool { return r != nothing && r >= needs }

// verbs are HTTP's methods, and similar words that a careless comparison could accept.
var verbs = []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE", "post", "PROPFIND", "QUERY"}

// calls are actor methods with valid bodies.
var actorCalls = []struct {
	path, body string
	changes    bool
}{
	{"kv/k/get", ``, false},
	{"kv/k/put", `{"value":"changed"}`, true},
	{"kv/k/cas", `{"value":"changed","expect":"STAMP"}`, true},
	{"kv/k/delete", ``, true},
	{"counter/k/get", ``, false},
	{"counter/k/add", `{"delta":1}`, true},
	{"queue/k/push", `{"data":"changed"}`, true},
}

// gate is a server that runs the handlers of actors. For other routes it only records that their
// handler ran.
type gate struct {
	t    *testing.T
	node *chainmail.Node
	s    *Server
	list string // file of the revoked certificates
	ran  string // pattern of the last route that ran and changes something
}

func newGate(t *testing.T, opt Options) *gate {
	list := filepath.Join(t.TempDir(), "revoked")
	if err := os.WriteFile(list, []byte("member revoked\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev",
		Types: []actor.Registered{lock.Type, queue.Type}, TLS: chainmail.TLS{RevokedFile: list}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	g := &gate{t: t, node: n, list: list}
	real := routes
	routes = slices.Clone(real)
	for i, r := range routes {
		if r.right == Operate && !strings.HasPrefix(r.pattern, "POST /v1/actors/") {
			routes[i].handle = func(*Server, http.ResponseWriter, *http.Request) error { g.ran = r.pattern; return nil }
		}
	}
	g.s = NewServer(n, opt)
	routes = real
	return g
}

// send sends a request as the given caller and returns the status of the answer.
func (g *gate) send(verb, path, caller, body string) int {
	r := httptest.NewRequest(verb, "http://localhost"+path, strings.NewReader(body))
	r.TLS = &tls.ConnectionState{}
	if uri, err := url.Parse(caller); err == nil && uri.Scheme != "" {
		c := &x509.Certificate{URIs: []*url.URL{uri}, NotAfter: time.Now().Add(time.Hour)}
		if uri.Path == "/admin/expired" {
			c.NotAfter = time.Now().Add(-time.Second)
		}
		r.TLS.PeerCertificates = []*x509.Certificate{c}
	} else if caller != "" {
		r.Header.Set("Authorization", "Bearer "+caller)
	}
	w := httptest.NewRecorder()
	g.s.ServeHTTP(w, r)
	return w.Code
}

// state returns everything that the calls could change.
func (g *gate) state() string {
	g.t.Helper()
	ctx := g.t.Context()
	value, stamp, err := g.node.KV().Get(ctx, "k")
	if err != nil {
		return err.Error()
	}
	sum, err := g.node.Counter().Get(ctx, "k")
	if err != nil {
		g.t.Fatal(err)
	}
	queues, err := member.Of(g.node).List(ctx, raw.ListQuery{Type: "queue", Member: "dev", Limit: 10})
	if err != nil {
		g.t.Fatal(err)
	}
	return fmt.Sprintf("%s %s %d %d %d", value, stamp, sum, len(queues.Items), coordinator.Of(g.node).Placement().Revision)
}

// ending makes the answer end if it is a stream that would not: with the events so far, or because
// the route has no such parameter.
func ending(path string) string {
	switch {
	case path == "/v1/events":
		return path + "?follow=false"
	case strings.HasPrefix(path, "/v1/watch/"):
		return path + "?unknown=1"
	}
	return path
}

// paths returns the paths of all routes, without HTTP methods.
func paths() []string {
	var out []string
	for _, r := range routes {
		_, path, _ := strings.Cut(r.pattern, " ")
		if strings.HasPrefix(path, "/v1/actors/") {
			continue // tested with calls
		}
		path = strings.NewReplacer("{type}", "kv", "{key...}", "k", "{id}", "running:pause").Replace(path)
		path = ending(path)
		if !slices.Contains(out, path) {
			out = append(out, path)
		}
	}
	return out
}

// No handler that changes something runs for a caller without the right, whatever HTTP method is
// used. With the right, it runs only for the HTTP method of its route.
func TestOnlyWithTheRight(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, x := range servers {
		t.Run(name, func(t *testing.T) {
			g := newGate(t, x.opt)
			stamp, err := g.node.KV().Put(t.Context(), "k", []byte("value"))
			if err != nil {
				t.Fatal(err)
			}
			for caller, has := range x.callers {
				for _, verb := range verbs {
					g.routes(verb, caller, has)
					g.calls(verb, caller, fmt.Sprint(stamp), has)
				}
			}
		})
	}
}

// routes tries all routes except those of actors.
func (g *gate) routes(verb, caller string, has Right) {
	for _, path := range paths() {
		g.ran = ""
		status := g.send(verb, path, caller, "")
		if g.ran != "" && (!has.includes(Operate) || !strings.HasPrefix(g.ran, strings.Replace(verb, "HEAD", "GET", 1)+" ")) {
			g.t.Errorf("%s %s of %q runs %s", verb, path, caller, g.ran)
		}
		if g.ran == "" && status < 300 && verb != "GET" && verb != "HEAD" && !strings.HasSuffix(path, ":plan") {
			g.t.Errorf("%s %s of %q is answered %d", verb, path, caller, status)
		}
	}
}

// calls tries the methods of actors. POST is left out for callers that may change keys, because
// TestOwnTypes covers it.
func (g *gate) calls(verb, caller, stamp string, has Right) {
	if has.includes(Write) && verb == http.MethodPost {
		return
	}
	before := g.state()
	for _, c := range actorCalls {
		status := g.send(verb, "/v1/actors/"+c.path, caller, strings.Replace(c.body, "STAMP", stamp, 1))
		if after := g.state(); after != before {
			g.t.Fatalf("%s %s of %q changed %q to %q", verb, c.path, caller, before, after)
		}
		if c.changes && status < 300 {
			g.t.Errorf("%s %s of %q is answered %d", verb, c.path, caller, status)
		}
	}
}

// Each route answers callers with its right, and refuses others.
func TestRights(t *testing.T) {
	for name, x := range servers {
		g := newGate(t, x.opt)
		for _, r := range routes {
			verb, path, _ := strings.Cut(r.pattern, " ")
			method := map[Right]string{Read: "get", Write: "put"}[r.right]
			path = strings.NewReplacer("{type}", "kv", "{key...}", "k", "{key}", "k", "{method}", method, "{id}", "c-1").Replace(path)
			path = ending(path)
			for caller, has := range x.callers {
				want := http.StatusForbidden
				switch {
				case has.includes(r.right):
					want = 0
				case has == nothing || has == Open:
					want = http.StatusUnauthorized
				}
				got := g.send(verb, path, caller, "")
				if got != http.StatusUnauthorized && got != http.StatusForbidden {
					got = 0
				}
				if got != want {
					t.Errorf("%s: %s of %q is answered %d, not %d", name, r.pattern, caller, got, want)
				}
			}
		}
	}
}

// A member that has not joined yet accepts only admins and itself. Otherwise it would pass on
// requests of strangers to the cluster.
func TestRightsBeforeJoining(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{NodeID: "new", BindAddr: "127.0.0.1:0",
		Store: chainmail.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	g := &gate{t: t, node: n, s: NewServer(n, Options{Cluster: "prod"})}
	for caller, may := range map[string]bool{"chainmail://prod/admin/a": true, "chainmail://prod/member/new": true,
		"chainmail://prod/member/stranger": false} {
		if status := g.send("GET", "/v1/placement", caller, ""); may != (status == http.StatusOK) {
			t.Errorf("%s is answered %d", caller, status)
		}
	}
}

// With tls.verify_role = false, every certificate may do everything, except a revoked one.
func TestRevokedWithoutRoles(t *testing.T) {
	g := newGate(t, Options{})
	for id, want := range map[string]int{"other": http.StatusOK, "revoked": http.StatusUnauthorized} {
		if got := g.send("POST", "/v1/changes", "chainmail://prod/member/"+id, ""); got != want {
			t.Errorf("member %s is answered %d, not %d", id, got, want)
		}
	}
}

// A watcher gets no more changes after its certificate was revoked.
func TestFeedsEndWithTheCertificate(t *testing.T) {
	g := newGate(t, Options{Cluster: "prod"})
	uri := &url.URL{Scheme: "chainmail", Host: "prod", Path: "/client/a"}
	c := &x509.Certificate{URIs: []*url.URL{uri}, SerialNumber: big.NewInt(7), NotAfter: time.Now().Add(time.Hour)}
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{c}}
		g.s.ServeHTTP(w, r)
	}))
	t.Cleanup(web.Close)
	web.Client().Timeout = 20 * time.Second
	feed, err := web.Client().Get(web.URL + "/v1/watch/kv/k")
	if err != nil || feed.StatusCode != http.StatusOK {
		t.Fatalf("%v, %v", feed, err)
	}
	defer feed.Body.Close()
	if err := os.WriteFile(g.list, []byte("serial 7\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, feed.Body); err != nil { // waits for the end
		t.Error(err)
	}
}
