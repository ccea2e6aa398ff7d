package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/counter"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
	"chainmail/server/internal/config"
)

// readyAgent runs an agent in memory, with additional lines of configuration. It returns the address
// of its API once the member is ready.
func readyAgent(t *testing.T, lines string) (addr string) {
	t.Helper()
	return startAgent(t, lines, Program{}).addr
}

// testAgent is a running agent.
type testAgent struct {
	addr, publicAddr string
	onRemoved        func() // tells the agent in the background that its member has left
}

// startAgent is like readyAgent for a program. If that has routes, it serves them.
func startAgent(t *testing.T, lines string, p Program) *testAgent {
	t.Helper()
	if p.Setup != nil {
		lines += "\npublic_addr = \"127.0.0.1:0\""
	}
	a := new(testAgent)
	path := filepath.Join(t.TempDir(), "config.hcl")
	lines += "\nbind_addr = \"127.0.0.1\"\ndata_dir = \"\"\nports {\n http = 0\n cluster = 0\n}\nstore {\n backend = \"memory\"\n}\n"
	if err := os.WriteFile(path, []byte(lines), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := config.Read(path)
	if err != nil {
		t.Fatal(err)
	}
	var log testenv.Buffer
	o := Options{File: file, Program: p, Log: hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: &log})}
	if o.Config, err = file.Agent(); err != nil {
		t.Fatal(err)
	}
	o.Program.Configure = func(c *chainmail.Config) error {
		a.addr = c.HTTPAddr
		a.onRemoved = func() { go c.OnRemoved(t.Context()) }
		c.Dev = true
		c.Raft.Heartbeat = 0
		c.Replicas = 0
		return nil
	}
	ready, ended := make(chan struct{}), make(chan struct{})
	o.Program.OnReady = func(context.Context, actor.Asker) error { close(ready); return nil }
	go func() {
		defer close(ended)
		if err := Run(t.Context(), o); err != nil {
			t.Error(err)
		}
	}()
	t.Cleanup(func() { <-ended })
	select {
	case <-ready:
	case <-ended:
		t.FailNow()
	}
	_, rest, _ := strings.Cut(log.String(), "routes of the application are served: http=")
	a.publicAddr, _, _ = strings.Cut(rest, "\n")
	return a
}

func TestOnReadyIsRetried(t *testing.T) {
	node, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	onReady := func(ctx context.Context, a actor.Asker) error {
		n, err := counter.New(a).Add(ctx, "calls", 1)
		if n == 1 {
			return errors.New("not yet")
		}
		return err
	}
	a := &agent{node: node, log: hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard}), program: Program{OnReady: onReady}}
	a.callOnReady(t.Context())
	if got, err := node.Counter().Add(t.Context(), "calls", 0); got != 2 || err != nil {
		t.Errorf("got %d calls, %v, want 2", got, err)
	}
}

// Without leave_timeout, a departure on SIGTERM is ended only when it stalls.
func TestSlowLeaveIsNoStall(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		s := chainmailtest.New(t, chainmailtest.Options{Members: 2, Replicas: 1})
		for i := range 64 {
			if _, err := s.Node(0).KV().Put(t.Context(), fmt.Sprint("k", i), make([]byte, 256<<10)); err != nil {
				t.Fatal(err)
			}
		}
		c := coordinator.Of(s.Node(0))
		limits := c.Placement().Limits
		limits.Rate = 48 << 10
		if err := c.SetLimits(t.Context(), limits); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Submit(t.Context(), admin.ChangeRequest{Remove: []string{"m1"}, Accept: []string{"voters"}}); err != nil {
			t.Fatal(err)
		}
		stall := make(chan error, 1)
		go func() { stall <- awaitStall(t.Context(), s.Node(1)) }()
		time.Sleep(leaveStallTimeout + 3*leaveProgressInterval)
		if len(stall) > 0 || c.Placement().Running == nil {
			t.Fatalf("got %d stalls and the placement %s, want a departure that still runs", len(stall), c.Placement())
		}
		s.Kill(0)
		time.Sleep(leaveStallTimeout + 4*leaveProgressInterval)
		if len(stall) == 0 {
			t.Error("got no stall without a leader, want one")
		}
	})
}
