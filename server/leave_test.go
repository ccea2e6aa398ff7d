package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/pki"
	"chainmail/internal/pki/certs"
)

// withTLS wraps a listener as an agent without a token file does.
func withTLS(t *testing.T, l net.Listener, x chainmail.TLS) net.Listener {
	t.Helper()
	files := pki.Files{CA: x.CAFile, Cert: x.CertFile, Key: x.KeyFile}
	set, err := pki.Load(files, nil, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	return tls.NewListener(l, &tls.Config{
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: set.Roots(), Certificates: []tls.Certificate{*set.Certificate()},
	})
}

// leave asks the other members over TLS whether the member has left. If none of them has an API, it
// does not wait.
func TestLeaveWithTLS(t *testing.T) {
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	dir := t.TempDir()
	if _, err := certs.CreateCA(dir, time.Hour); err != nil {
		t.Fatal(err)
	}
	files := func(role, id string) chainmail.TLS {
		p, err := certs.Create(dir, dir, certs.Request{Cluster: "prod", Role: role, ID: id, Lifetime: time.Minute * 30})
		if err != nil {
			t.Fatal(err)
		}
		return chainmail.TLS{CAFile: certs.CA(dir).Cert, CertFile: p.Cert, KeyFile: p.Key}
	}
	a, boss := files("member", "a"), files("admin", "boss")
	first, log := agentOf(t, fmt.Sprintf("cluster_name = \"prod\"\ntls {\n  ca_file = %q\n  cert_file = %q\n  key_file = %q\n}",
		a.CAFile, a.CertFile, a.KeyFile))
	cluster := log.wait(t, `member is running.* cluster=(\S+)`)[1]
	enter := func(id string) *chainmail.Node {
		n, err := chainmail.Start(ctx, chainmail.Config{NodeID: id, ClusterName: "prod", BindAddr: "127.0.0.1:0",
			RetryJoin: []string{cluster}, TLS: files("member", id), Store: chainmail.StoreMemory,
			Replicas: 1, Types: []actor.Registered{lock.Type, queue.Type},
			Raft: chainmail.Raft{Heartbeat: 300 * time.Millisecond}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		if err := n.JoinRing(ctx); err != nil {
			t.Fatal(err)
		}
		return n
	}
	enter("c") // has no API
	b := enter("b")
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l = withTLS(t, l, files("member", "b2"))
	s := api.NewServer(b, api.Options{Cluster: "prod", Leave: func(uint64) { go b.Leave(ctx) }})
	h := &http.Server{Handler: s}
	go h.Serve(l)
	t.Cleanup(func() { s.Close(); h.Close() })

	leave := func(addr string) (int, string) {
		return ask(t, "--http-addr", addr, "--ca-file", boss.CAFile, "--cert-file", boss.CertFile, "--key-file", boss.KeyFile,
			"leave", "--yes", "--timeout", "1m")
	}
	if code, out := leave(l.Addr().String()); code != exitOK || strings.Contains(out, "no other member") {
		t.Errorf("b leaves: code %d, %s", code, out)
	}
	select {
	case <-b.Done():
	case <-ctx.Done():
		t.Error("b has not left")
	}
	if code, out := leave(first); code != exitOK || !strings.Contains(out, "member a is leaving") {
		t.Errorf("a leaves: code %d, %s", code, out)
	}
	log.wait(t, "left the cluster")
}

// With several addresses, the wrong agent could leave or join.
func TestOneAgentIsNamed(t *testing.T) {
	t.Setenv("CLUSTER_HTTP_ADDR", "127.0.0.1:1,127.0.0.1:2")
	for _, args := range [][]string{{"leave", "--yes"}, {"join", "127.0.0.1:3"}} {
		if code, out := ask(t, args...); code != exitUsage || !strings.Contains(out, args[0]+" acts on one agent") {
			t.Errorf("%v: code %d, %s", args, code, out)
		}
	}
}

func TestNoAgentIsNamed(t *testing.T) {
	for _, args := range [][]string{{"bootstrap", "--voter", "a=127.0.0.1:1"}, {"status"}, {"events"}} {
		if code, out := ask(t, append(args, "--http-addr", "")...); code != exitUsage || !strings.Contains(out, "--http-addr is empty") {
			t.Errorf("%v: code %d, %s", args, code, out)
		}
	}
}

// The errors of a wrong command line or of missing credentials say what to add.
func TestErrorsSayWhatToAdd(t *testing.T) {
	dir := t.TempDir()
	if _, err := certs.CreateCA(dir, time.Hour); err != nil {
		t.Fatal(err)
	}
	p, err := certs.Create(dir, dir, certs.Request{Cluster: "prod", Role: "member", ID: "a", Lifetime: time.Minute * 30})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l = withTLS(t, l, chainmail.TLS{CAFile: certs.CA(dir).Cert, CertFile: p.Cert, KeyFile: p.Key})
	h := &http.Server{Handler: http.NotFoundHandler(), ErrorLog: hclog.NewNullLogger().StandardLogger(nil)}
	go h.Serve(l)
	t.Cleanup(func() { h.Close() })
	at := []string{"--http-addr", l.Addr().String(), "--ca-file", certs.CA(dir).Cert}
	other := t.TempDir()
	if _, err := certs.CreateCA(other, time.Hour); err != nil {
		t.Fatal(err)
	}
	foreign, err := certs.Create(other, other, certs.Request{Cluster: "prod", Role: "admin", ID: "boss", Lifetime: time.Minute * 30})
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		code int
		says string
		args []string
	}{
		{exitUsage, "needs --key-file", []string{"status", "--cert-file", filepath.Join(dir, "a.pem")}},
		{exitUsage, "needs --cert-file", []string{"status", "--key-file", filepath.Join(dir, "a-key.pem")}},
		{exitNoLeader, "Next:  set --cert-file and --key-file", append([]string{"status"}, at...)},
		{exitNoLeader, "Next:  set --cert-file and --key-file", append([]string{"kv", "put", "k", "v"}, at...)},
		{exitNoLeader, "Next:  set --cert-file and --key-file",
			append([]string{"status", "--cert-file", foreign.Cert, "--key-file", foreign.Key}, at...)},
		{exitUsage, "\"statsu\" for \"cluster\"\nNext:  cluster status\n",
			[]string{"statsu"}},
	} {
		if code, out := ask(t, x.args...); code != x.code || !strings.Contains(out, x.says) {
			t.Errorf("%v: code %d, %s\nwant %d and %q", x.args, code, out, x.code, x.says)
		}
	}
}

// After an abort, the command says that the member stays. The agent is ready, and can leave later.
func TestAgentKeepsServingAfterAbortedLeave(t *testing.T) {
	addr, log := agentOf(t, "")
	web := httptest.NewUnstartedServer(nil)
	defer web.Close()
	b, err := chainmail.Start(t.Context(), chainmail.Config{
		NodeID: "b", BindAddr: "127.0.0.1:0", HTTPAddr: web.Listener.Addr().String(), Store: chainmail.StoreMemory,
		Types:     []actor.Registered{lock.Type, queue.Type},
		RetryJoin: log.wait(t, `member is running.* cluster=(\S+)`)[1:],
		Raft:      chainmail.Raft{Heartbeat: 300 * time.Millisecond},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	web.Config.Handler = api.NewServer(b, api.Options{})
	web.Start()
	if err := b.JoinRing(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range 16 {
		if _, err := b.KV().Put(t.Context(), fmt.Sprint(i), make([]byte, 512<<10)); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(line string, wantCode int, want string) {
		code, out := ask(t, strings.Fields(line+" --timeout 1m --http-addr "+addr)...)
		if code != wantCode || !strings.Contains(out, want) {
			t.Errorf("%s: got code %d and %s, want %d and %q", line, code, out, wantCode, want)
		}
	}
	expect("limits --rate 1KiB", exitOK, "")
	var leave sync.WaitGroup
	leave.Go(func() { expect("leave --yes", exitFailed, "member a stays and keeps serving") })
	log.wait(t, "member a is leaving")
	expect("change abort --yes", exitOK, "")
	leave.Wait()
	log.wait(t, "has not left, and keeps serving")
	expect("status --wait-ready", exitOK, "")
	expect("limits --rate 0", exitOK, "")
	expect("leave --yes", exitOK, "")
	log.wait(t, "left the cluster")
}

// A request to leave that cannot be submitted fails. Otherwise the member could leave days later.
func TestLeaveIsSubmittedWithinItsRequest(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.kill(2)
		s.down(2)
		leaves := 0
		server := api.NewServer(s.Node(0), api.Options{Leave: func(uint64) { leaves++ }})
		defer server.Close()
		post := func(query string) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			server.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "POST", "http://localhost/v1/leave?timeout=5s"+query, nil))
			return w
		}
		if w := post(""); !strings.Contains(w.Body.String(), "m2 is down") || leaves != 0 {
			t.Fatalf("got %s and %d departures, want a refusal because of m2", w.Body, leaves)
		}
		for range 2 {
			w := post("&accept=down")
			if m, _ := s.placement().Member("m0"); w.Code >= 300 || m.State != membership.Leaving {
				t.Fatalf("got %s and m0 %s, want it leaving", w.Body, m.StateText())
			}
		}
	})
}

// rivalledLeave is a member at which a rival's change begins just before the request to leave arrives.
type rivalledLeave struct {
	server *api.Server
	rival  func()
}

func (m rivalledLeave) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Path == api.Leave.Path() {
		m.rival()
	}
	out := httptest.NewRecorder()
	m.server.ServeHTTP(out, httptest.NewRequestWithContext(r.Context(), r.Method, "http://localhost"+r.URL.RequestURI(), r.Body))
	return out.Result(), nil
}

// The command says why it has failed, and leaves nothing pending.
func TestLeaveBehindAnotherChange(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		server := api.NewServer(s.Node(0), api.Options{Leave: func(uint64) { t.Error("got a departure after the command has failed") }})
		defer server.Close()
		expect := func(rival func(), wantCode int, want string) {
			t.Helper()
			var out strings.Builder
			c := cliOver(rivalledLeave{server, sync.OnceFunc(rival)}, &out, &out)
			code := c.run(t.Context(), strings.Fields("leave --yes --timeout 20s --http-addr inside://m0"))
			if code != wantCode || !strings.Contains(out.String(), want) {
				t.Errorf("got the code %d and %s, want %d and %q", code, &out, wantCode, want)
			}
		}
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB")
		expect(func() { s.remove(3) }, exitConflict, "member m0 stays, and no departure is pending")
		s.do("cluster change abort --yes")
		s.do("cluster limits --rate 0")
		time.Sleep(10 * time.Second)
		if p := s.placement(); len(p.Target) != 4 {
			t.Fatalf("got the target %v after the abort, want all members", p.Target)
		}
		expect(func() { s.remove(3) }, exitPreflight, "--accept replicas")
	})
}

func TestProgressOfADeparture(t *testing.T) {
	for state, want := range map[membership.State]string{
		membership.Leaving: "member a is leaving (requested); to see what it waits for: cluster status",
		membership.Left:    "member a has handed over, and its process is ending",
	} {
		if got := departureText(membership.Member{ID: "a", State: state, Cause: membership.CauseRequested}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// An operator may abort a departure before the agent has begun to follow it.
func TestFollowingAnAbortedLeaveSubmitsNothing(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.fill(256 << 10)
		s.do("cluster limits --rate 1")
		ch, err := s.Node(3).Coordinator().Submit(t.Context(), admin.ChangeRequest{Remove: []string{"m3"}})
		if err != nil {
			t.Fatal(err)
		}
		s.do("cluster change abort --yes")
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		if err := member.Of(s.Node(3)).FollowLeave(ctx, ch.Started); !errors.Is(err, chainmail.ErrAborted) {
			t.Errorf("got %v, want %v", err, chainmail.ErrAborted)
		}
	})
}
