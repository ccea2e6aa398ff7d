package server

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
)

func TestMayStopWaitsForTheOtherMembers(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		s.expect("may-stop", exitOK, "m0 may stop")
		s.expect("may-stop m1 m2", exitPreflight, "would lose their quorum")
		s.expect("may-stop m9", exitPreflight, "no member m9")
		s.expect("may-stop --zone z9", exitPreflight, `no member is in zone "z9"`)

		s.Kill(2)
		s.expect("may-stop m1 --timeout 5s", exitGaveUp, "not ready: m2")
		s.expect("may-stop m2", exitOK)
		s.expect("health", exitOK)
		waiting := s.begin("may-stop m1 --timeout 1m")
		time.Sleep(10 * time.Second)
		s.Restart(2)
		waiting(exitOK, "m1 may stop")
	})
}

// A member that has just been restarted has an empty or stale placement, and is listed as down.
func TestMayStopWaitsAfterARestart(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		zones := func(i int, c *chainmail.Config) { c.Zone = "abc"[i : i+1] }
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 3, Durable: true, Config: zones})}
		expectAllToWait := func() {
			var waiting []func(int, ...string)
			for _, args := range []string{"", "m0", "m1", "--zone a", "--zone b"} {
				waiting = append(waiting, s.begin("may-stop --timeout 5s "+args))
			}
			ctx, done := context.WithTimeout(t.Context(), 5*time.Second)
			defer done()
			if err := s.Node(0).Admin().MayStop(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("MayStop: got %v, want it to wait", err)
			}
			for _, expect := range waiting {
				expect(exitGaveUp, "not safe to stop")
			}
		}
		s.Kill(2)
		s.Restart(0)
		expectAllToWait()

		s.Kill(1) // now there is no leader
		s.Restart(0)
		expectAllToWait()
		waiting := s.begin("may-stop m1 --timeout 1m")
		s.Restart(1, 2)
		waiting(exitOK, "m1 may stop")
	})
}

// listensLater is a network on which connections are refused until a given time.
type listensLater struct {
	http.RoundTripper
	from time.Time
}

func (n listensLater) RoundTrip(r *http.Request) (*http.Response, error) {
	if time.Now().Before(n.from) {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	return n.RoundTripper.RoundTrip(r)
}

func TestMayStopWaitsForTheAgentToListen(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		for _, want := range []int{exitNoLeader, exitOK} {
			var out strings.Builder
			c := cliOver(listensLater{s, time.Now().Add(3 * time.Second)}, &out, &out)
			timeout := map[int]string{exitNoLeader: "1s", exitOK: "1m"}[want]
			if got := c.run(t.Context(), strings.Fields("may-stop m1 --http-addr inside://localhost --timeout "+timeout)); got != want {
				t.Errorf("with the timeout %s: got exit code %d, want %d\n%s", timeout, got, want, &out)
			}
		}
	})
}

// guardedMember is a network on which one member accepts only a token. It first fails with each of failures.
type guardedMember struct {
	onlyMember
	token    string
	failures chan int // HTTP statuses
}

func (m guardedMember) RoundTrip(r *http.Request) (*http.Response, error) {
	p := api.Problem{Status: http.StatusUnauthorized, Code: "unauthorized"}
	select {
	case status := <-m.failures:
		p = api.Problem{Status: status, Code: "any"}
	default:
		if r.Header.Get("Authorization") == "Bearer "+m.token {
			return m.onlyMember.RoundTrip(r)
		}
	}
	p.Type = "urn:chainmail:problem:" + p.Code
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	err := json.NewEncoder(w).Encode(p)
	return w.Result(), err
}

// Kubernetes stops a pod when its hook fails, so neither a rotation nor an overload must end the wait.
func TestMayStopOutlastsFailuresThatMayPass(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	setToken := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Error(err)
		}
	}
	t.Setenv("CLUSTER_TOKEN", "old")
	t.Setenv("CLUSTER_TOKEN_FILE", file)
	inScene(t, 3, func(t *testing.T, s *scene) {
		member := guardedMember{onlyMember{s.Node(0)}, "new", make(chan int, 2)}
		expect := func(flags string, wantCode int, wantSeconds int) {
			t.Helper()
			var out strings.Builder
			began := time.Now()
			code := cliOver(member, &out, &out).run(t.Context(), strings.Fields("may-stop --http-addr inside://localhost "+flags))
			if seconds := int(time.Since(began).Seconds()); code != wantCode || seconds != wantSeconds {
				t.Errorf("%q: got exit code %d after %d s, want %d after %d s\n%s", flags, code, seconds, wantCode, wantSeconds, &out)
			}
		}
		setToken("")
		expect("", exitUsage, 0)
		setToken("old")
		expect("--token wrong", exitFailed, 0)
		expect("--token new", exitOK, 0)
		expect("--timeout 4500ms", exitFailed, 4)
		time.AfterFunc(2500*time.Millisecond, func() { setToken("new\n") })
		expect("", exitOK, 3)
		member.failures <- http.StatusTooManyRequests
		member.failures <- http.StatusInternalServerError
		expect("", exitOK, 0)
	})
}

func TestProcessOutsideAClusterMayStopAtOnce(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{NodeID: "new", BindAddr: "127.0.0.1:0",
		Store: chainmail.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := n.Admin().MayStop(t.Context()); err != nil {
		t.Errorf("a new process: got %v, want no error", err)
	}

	inScene(t, 4, func(t *testing.T, s *scene) {
		n := s.Node(3)
		if err := n.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		if err := n.Admin().MayStop(ctx, "m3"); err != nil {
			t.Errorf("a member that has left: got %v, want no error", err)
		}
	})
}
