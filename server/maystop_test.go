package server

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/chainmailtest"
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
