package server

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

// hangUp sends SIGHUP to this process, and returns when it has arrived.
func hangUp(t *testing.T) {
	arrived := make(chan os.Signal, 1)
	signal.Notify(arrived, syscall.SIGHUP)
	defer signal.Stop(arrived)
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		t.Error(err)
		return
	}
	<-arrived
}

// adapted runs an agent of a program that changes the configuration. It returns the agent's log.
func adapted(t *testing.T, config string, adapt func(*chainmail.Config)) *lines {
	file := filepath.Join(t.TempDir(), "member.hcl")
	config += fmt.Sprintf("data_dir = %q\nports {\n http = 0\n cluster = 0\n}\n", t.TempDir())
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	log := &lines{more: make(chan struct{})}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		c := newCLI("cluster", Program{Configure: func(c *chainmail.Config) error { adapt(c); return nil }}, nil, io.Discard, log)
		c.run(t.Context(), []string{"agent", "--config", file})
	}()
	t.Cleanup(func() { <-ended })
	return log
}

// The agent handles a SIGHUP that arrives while it starts. Otherwise it would end the process.
func TestHangUpWhileStarting(t *testing.T) {
	adapted(t, "", func(*chainmail.Config) { hangUp(t) }).wait(t, "configuration read again")
}

// SIGHUP is not the second signal that stops a member while it hands its copies over.
func TestHangUpWhileLeaving(t *testing.T) {
	addr, log := agentOf(t, "")
	b, err := chainmail.Start(t.Context(), chainmail.Config{
		NodeID: "b", BindAddr: "127.0.0.1:0", Types: []actor.Registered{lock.Type, queue.Type},
		Store:     chainmail.StoreMemory,
		RetryJoin: log.wait(t, `member is running.* cluster=(\S+)`)[1:],
		Raft:      chainmail.Raft{Heartbeat: 300 * time.Millisecond},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.JoinRing(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range 16 {
		if _, err := b.KV().Put(t.Context(), fmt.Sprint(i), make([]byte, 512<<10)); err != nil {
			t.Fatal(err)
		}
	}
	do := func(args ...string) {
		if code, out := ask(t, append(args, "--http-addr", addr)...); code != exitOK {
			t.Fatalf("%v: code %d, %s", args, code, out)
		}
	}
	do("limits", "--rate", "1KiB") // so that the member is still leaving at the signal
	do("leave", "--yes", "--wait=false")
	log.wait(t, "leaving the cluster")
	hangUp(t)
	if said := log.wait(t, "second signal|read again")[0]; strings.Contains(said, "signal") {
		t.Fatal("SIGHUP has stopped the member")
	}
	if err := coordinator.Of(b).SetLimits(t.Context(), membership.Limits{}); err != nil {
		t.Fatal(err)
	}
	log.wait(t, "left the cluster")
}

// SIGHUP applies the limits of the file, except those that the program has set.
func TestHangUpKeepsLimitsOfTheProgram(t *testing.T) {
	log := adapted(t, "server {\n bootstrap_expect = 1\n}\n", func(c *chainmail.Config) {
		c.Limits.State, c.Transfer.Rate = 6<<20, 1<<20
	})
	addr := log.wait(t, ` http=(\S+)`)[1]
	if code, out := ask(t, "status", "--wait-ready", "--timeout=1m", "--http-addr", addr); code == exitGaveUp {
		t.Fatal(out)
	}
	hangUp(t)
	if said := log.wait(t, "limits have changed.*|read again")[0]; said != "read again" {
		t.Error(said)
	}
	log.wait(t, "read again")
	if _, out := ask(t, "limits", "--http-addr", addr); !strings.Contains(out, "1MiB/s") {
		t.Errorf("the transfer limits are now: %s", out)
	}
}

// The first call of signal.Notify starts a goroutine of the runtime, which must not be in virtual time.
func init() {
	_, stop := interruptible(context.Background())
	stop()
}
