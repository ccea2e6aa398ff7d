package server

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/api"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
)

// agents are members in virtual time that have no cluster yet. Member ID has the cluster address
// ID:1, also known as alias-ID:1, and its API at inside://ID.
type agents struct {
	t        *testing.T
	net      *chainmailtest.Network
	nodes    sync.Map      // ID -> *chainmail.Node
	apiDelay time.Duration // before the API gets a request
}

const bootstrapThree = "bootstrap --voter n1=n1:1,n2=n2:1,n3=n3:1"

func withAgents(t *testing.T, f func(*testing.T, *agents)) {
	testenv.VirtualTime(t, func(t *testing.T) { f(t, &agents{t: t, net: chainmailtest.NewNetwork(t)}) })
}

type aliasHost struct{ machine.Network }

func (h aliasHost) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return h.Network.Dial(ctx, strings.TrimPrefix(addr, "alias-"))
}

// start starts a member. edit may be nil.
func (a *agents) start(id string, edit func(*chainmail.Config)) *chainmail.Node {
	n, err := a.net.Start(id, func(c *chainmail.Config) {
		machine.Of(c).Network = aliasHost{machine.Of(c).Network}
		c.DataDir = ""
		c.Store = chainmail.StoreMemory
		if edit != nil {
			edit(c)
		}
	})
	if err != nil {
		a.t.Fatal(err)
	}
	a.nodes.Store(id, n)
	return n
}

// serve runs another program at host:1. It sends a greeting, and then only reads.
func (a *agents) serve(host, greeting string) {
	l, err := a.net.Host(host).Listen(a.t.Context(), chainmailtest.Address(host))
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			io.WriteString(conn, greeting)
			io.Copy(io.Discard, conn)
			conn.Close()
		}
	}()
}

func (a *agents) RoundTrip(r *http.Request) (*http.Response, error) {
	n, ok := a.nodes.Load(r.URL.Host)
	if !ok {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	time.Sleep(a.apiDelay)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return serveAPI(n.(*chainmail.Node), r), nil
}

// serveAPI lets the HTTP API of a member answer a client's request.
func serveAPI(n *chainmail.Node, r *http.Request) *http.Response {
	server := api.NewServer(n, api.Options{})
	defer server.Close()
	in := httptest.NewRequestWithContext(r.Context(), r.Method, "http://localhost"+r.URL.RequestURI(), r.Body)
	in.Header = r.Header
	out := httptest.NewRecorder()
	server.ServeHTTP(out, in)
	return out.Result()
}

// expect runs a command at a member, checks its exit code and output, and returns the output.
func (a *agents) expect(id, line string, wantCode int, wants ...string) string {
	a.t.Helper()
	var out strings.Builder
	code := cliOver(a, &out, &out).run(a.t.Context(), append(strings.Fields(line), "--http-addr", "inside://"+id))
	a.t.Logf("%s\n%s", line, &out)
	if code != wantCode {
		a.t.Errorf("got exit code %d, want %d", code, wantCode)
	}
	for _, want := range wants {
		if !strings.Contains(out.String(), want) {
			a.t.Errorf("got no %q", want)
		}
	}
	return out.String()
}

// The same members go through all mistakes, and must still form a cluster afterwards.
func TestBootstrapWritesNothingAfterMistake(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		first := a.start("n1", nil)
		a.start("n2", nil)
		a.start("n3", nil)
		a.start("twin", func(c *chainmail.Config) { c.NodeID = "n1" })
		a.start("name", func(c *chainmail.Config) { c.ClusterName = "other" })
		a.start("key", func(c *chainmail.Config) { c.ClusterKeys = [][]byte{bytes.Repeat([]byte("k"), 32)} })
		a.start("lost", func(c *chainmail.Config) { c.Advertise = "nowhere:1" })
		a.start("tls", func(c *chainmail.Config) { c.TLS = certificateOfNewCA(t, c.NodeID) })
		a.start("tls2", func(c *chainmail.Config) { c.TLS = certificateOfNewCA(t, c.NodeID) })
		a.start("taken", nil)
		a.expect("taken", "bootstrap --voter taken=taken:1", exitOK)
		a.serve("http", "HTTP/1.1 400 Bad Request\r\n\r\n")
		a.serve("silent", "")
		a.serve("ssh", "SSH-2.0-OpenSSH\r\n")
		for _, x := range []struct {
			voters        string
			code          int // exitUnhealthy after the timeout, the others at once
			voter, remedy string
		}{
			{"n1=n1:80,n2=http:1", exitFailed, "n1 at n1:80", "its cluster address is n1:1"},
			{"n1=n2:1,n2=n1:1", exitFailed, "n1 at n2:1", "its cluster address is n1:1"},
			{"n1=nowhere:1", exitFailed, "n1 at nowhere:1", "its cluster address is n1:1"},
			{"n1=twin:1", exitFailed, "n1 at twin:1", "its cluster address is n1:1"},
			{"m1=n1:1", exitFailed, "n1 is not among", "n1=n1:1"},
			{"n1=n1:1,n2=n2", exitFailed, "n2 at n2", "HOST:PORT"},
			{"n1=n1:1,n2=n3:1,n3=n2:1", exitFailed, "n2 at n3:1", "the member there is n3"},
			{"n1=n1:1,n2=silent:1,x3=n3:1", exitFailed, "x3 at n3:1", "the member there is n3"},
			{"n1=n1:1,n2=n2:1,n3=n2:1", exitFailed, "n3 at n2:1", "n2 has the same address"},
			{"n1=n1:1,n2=alias-n1:1", exitFailed, "n2 at alias-n1:1", "the member there is n1"},
			{"n1=n1:1,n2=twin:1", exitFailed, "n2 at twin:1", "the member there is n1"},
			{"n1=n1:1,n2=n2:1,n2=n3:1", exitUsage, "n2=n3:1", "named twice"},
			{"n1=n1:1,name=name:1", exitFailed, "name at name:1", `"cluster_name" is "other"`},
			{"n1=n1:1,key=key:1", exitFailed, "key at key:1", "cluster_key_file"},
			{"n1=n1:1,tls=tls:1", exitFailed, "tls at tls:1", "uses TLS"},
			{"n1=n1:1,n2=ssh:1", exitFailed, "n2 at ssh:1", "name its cluster port"},
			{"n1=n1:1,n2=taken:1", exitFailed, "n2 at taken:1", "the member there is taken"},
			{"n1=n1:1,n2=taken:1 --if-needed", exitFailed, "n2 at taken:1", "the member there is taken"},
			{"n1=n1:1,n2=nowhere:1,taken=taken:1", exitConflict, "taken at taken:1", "Join it there"},
			{"n1=n1:1,n2=n2:1,n3=http:1", exitFailed, "n3 at http:1", "not its HTTP port"},
			{"n1=n1:1,n2=n2:1,n3=silent:1", exitUnhealthy, "n3 at silent:1", "check that it runs"},
			{"n1=n1:1,n2=n2:1,n3=nowhere:1", exitUnhealthy, "n3 at nowhere:1", "start it"},
			{"n1=n1:1,lost=lost:1", exitUnhealthy, "lost at nowhere:1", "advertise"},
		} {
			began := time.Now()
			a.expect("n1", "bootstrap --timeout 3s --voter "+x.voters, x.code, x.voter, x.remedy)
			if took := time.Since(began); (took > 2*time.Second) != (x.code == exitUnhealthy) {
				t.Errorf("got the error after %s, want a wait only for a silent voter", took)
			}
			if coordinator.Of(first).Status().HasState {
				t.Fatal("got a Raft log, want none")
			}
		}
		a.expect("tls", "bootstrap --voter tls=tls:1,tls2=tls2:1", exitFailed, "tls2 at tls2:1", "certificate")
		a.expect("tls", "bootstrap --voter tls=tls:1,n2=n2:1", exitFailed, "n2 at n2:1", "uses TLS")
		a.expect("n1", "bootstrap --voter n1=alias-n1:1,n2=alias-n2:1,n3=n3:1", exitOK)
		a.expect("n1", "kv put k v", exitOK)
		a.expect("n1", "bootstrap --voter n1=n1:1,n2=nowhere:1 --if-needed", exitOK)
	})
}

func certificateOfNewCA(t *testing.T, id string) chainmail.TLS {
	dir := t.TempDir()
	command(t, "tls", "ca", "--dir", dir)
	command(t, "tls", "cert", id, "--dir", dir, "--ca-dir", dir)
	path := filepath.Join(dir, id)
	return chainmail.TLS{CAFile: filepath.Join(dir, "ca.pem"), CertFile: path + ".pem", KeyFile: path + "-key.pem"}
}

// Commands that are pasted right after "agent &" run before the agent listens.
func TestCommandsWaitForStartingAgents(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		a.expect("n1", bootstrapThree, exitNoLeader, "start an agent")
		for i, id := range []string{"n1", "n2", "n3"} {
			time.AfterFunc(time.Duration(i+1)*5*time.Second, func() { a.start(id, nil) })
		}
		a.expect("n1", bootstrapThree, exitOK, "agent at inside://n1", "at its cluster port")
		a.expect("n1", "kv put k value", exitOK)

		const replace = "change apply --add n4 --remove n3 --yes --detach"
		a.expect("n1", replace, exitUnhealthy, "--join ADDR", "cluster join ADDR")
		time.AfterFunc(20*time.Second, func() {
			a.start("n4", func(c *chainmail.Config) { c.RetryJoin = []string{"n1:1"} })
		})
		a.expect("n1", replace+" --timeout 1m", exitOK)
		a.expect("n4", "kv get k", exitOK, "value")
	})
}

func TestBootstrapWritesNothingAfterTimeout(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		a.serve("seed", "")
		n := a.start("n1", func(c *chainmail.Config) { c.RetryJoin = []string{"seed:1"} })
		a.expect("n1", "bootstrap --voter n1=n1:1 --timeout 200ms", exitUnhealthy, "retry_join")
		if coordinator.Of(n).Status().HasState {
			t.Error("got a Raft log, want none")
		}
	})
}

func TestBootstrapAtSlowAgentReportsExistingCluster(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		a.start("n1", nil)
		a.expect("n1", "bootstrap --voter n1=n1:1", exitOK)
		a.apiDelay = 3 * time.Second
		a.expect("n1", bootstrapThree, exitConflict, "formed")
	})
}

// Each round trip to n2 takes longer than the first check of the voters may.
func TestBootstrapAcceptsSlowVoter(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		first := coordinator.Of(a.start("n1", nil))
		a.start("n2", nil)
		a.net.Delay("n1", "n2", 600*time.Millisecond)
		a.net.Delay("n2", "n1", 600*time.Millisecond)
		ctx, done := context.WithTimeout(t.Context(), readyTimeout)
		defer done()
		if err := first.Bootstrap(ctx, map[string]string{"n1": "n1:1", "n2": "n2:1"}, false); err != nil {
			t.Errorf("got %v, want no error", err)
		}
	})
}

// The offsets let later founders bootstrap before, during and after the first election.
func TestConcurrentBootstrapsFormOneCluster(t *testing.T) {
	const delay = 10 * time.Millisecond
	ids := []string{"n1", "n2", "n3"}
	for _, offset := range []time.Duration{0, delay, 4 * delay, 10 * delay, 20 * delay} {
		withAgents(t, func(t *testing.T, a *agents) {
			for i, id := range ids {
				a.net.Delay(id, ids[(i+1)%len(ids)], time.Duration(i+1)*delay)
				a.start(id, nil)
			}
			var wg sync.WaitGroup
			for _, id := range ids {
				wg.Go(func() { a.expect(id, bootstrapThree+" --if-needed", exitOK) })
				time.Sleep(offset)
			}
			wg.Wait()
			a.expect("n1", "kv put k value", exitOK)
			for _, id := range ids {
				a.expect(id, "kv get k", exitOK, "value")
			}
		})
	}
}

// Status suggests bootstrap exactly as long as that can succeed, and has no row twice.
func TestStatusAgreesWithBootstrap(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		first := a.start("n1", nil)
		a.start("n2", nil)
		without := a.expect("n1", "status", exitNoLeader, api.NoClusterHint)
		a.expect("n1", "status --wait-ready --timeout 1s", exitGaveUp, api.NoClusterHint)

		a.net.Delay("n1", "n2", 50*time.Millisecond) // no leader is elected before the next command
		voters := map[string]string{"n1": "n1:1", "n2": "n2:1"}
		if err := coordinator.Of(first).Bootstrap(t.Context(), voters, false); err != nil {
			t.Fatal(err)
		}
		forming := a.expect("n1", "status", exitNoLeader, "start the other voters")
		if strings.Contains(forming, "no cluster") || strings.Contains(forming, "bootstrap") {
			t.Error("status denies the cluster that was bootstrapped")
		}
		formed := a.expect("n1", "status --wait-ready", exitUnhealthy, "too few")
		for _, out := range []string{without, forming, formed} {
			rows := map[string]int{}
			for line := range strings.Lines(out) {
				name, _, _ := strings.Cut(line, "  ")
				rows[name]++
				if rows[name] > 1 {
					t.Errorf("got the row %s twice:\n%s", name, out)
				}
			}
		}
	})
}
