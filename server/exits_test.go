package server

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/api"
)

// frozen returns the address of a member whose system accepts connections, but which answers
// nothing.
func frozen(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

// If the first member does not answer, the next one is asked.
func TestNextMemberIsAsked(t *testing.T) {
	addr, _ := agentOf(t, "")
	if code, out := ask(t, "status", "--wait-ready", "--timeout=1m", "--http-addr", addr); code != exitOK {
		t.Fatal(out)
	}
	file := filepath.Join(t.TempDir(), "all.snap")
	for _, x := range []struct{ first, line string }{
		{"127.0.0.1:1", "events"},
		{frozen(t), "kv put k v"},
		{frozen(t), "snapshot save " + file},
	} {
		code, out := ask(t, append(strings.Fields(x.line), "--http-addr", x.first+","+addr)...)
		if code != exitOK {
			t.Fatalf("%s: code %d, %s", x.line, code, out)
		}
	}
}

// A nightly backup must fail if its member does not answer. It must not wait forever.
func TestSnapshotOfFrozenMember(t *testing.T) {
	file := filepath.Join(t.TempDir(), "all.snap")
	for _, what := range []string{"save", "restore"} {
		ctx, done := context.WithTimeout(t.Context(), 20*time.Second)
		defer done()
		args := []string{"snapshot", what, file, "--timeout", "100ms", "--http-addr", frozen(t)}
		if code := run(ctx, args, nil, io.Discard, io.Discard); code != exitNoLeader || ctx.Err() != nil {
			t.Fatalf("%s: code %d, %v", what, code, ctx.Err())
		}
	}
}

func TestWaitReadySuggestsBootstrap(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"member": "a", "checks": [{"name": "cluster", "why": "no cluster is known"}]}`)
	}))
	defer web.Close()
	code, out := ask(t, "status", "--wait-ready", "--timeout=1s", "--http-addr", web.URL)
	if !strings.Contains(out, api.NoClusterHint) || code != exitGaveUp {
		t.Errorf("got code %d and %q, want %d and the hint to join or bootstrap", code, out, exitGaveUp)
	}
}

// fullDisk is an output that cannot be written.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// Exit code 2 promises that nothing was sent. So it is wrong for a command that fails afterwards.
func TestFailureIsNotWrongUsage(t *testing.T) {
	addr, _ := agentOf(t, "")
	for _, line := range []string{"status --wait-ready", "counter add n"} {
		var msgs strings.Builder
		args := append(strings.Fields(line), "--timeout=1m", "--http-addr", addr)
		if code := run(t.Context(), args, nil, fullDisk{}, &msgs); code != exitFailed {
			t.Errorf("%s: code %d, %s", line, code, &msgs)
		}
	}
}

// An interrupt ends a command with exit code 130, and leaves no half of a file.
func TestInterrupt(t *testing.T) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt) // the test must survive a command that does not handle it
	defer signal.Stop(signals)
	h := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		syscall.Kill(os.Getpid(), syscall.SIGINT)
		<-r.Context().Done()
	}))
	defer h.Close()
	for _, line := range []string{"snapshot save", "kv export --output"} {
		dir := t.TempDir()
		code, out := ask(t, append(strings.Fields(line), filepath.Join(dir, "x"), "--http-addr", h.URL)...)
		if files, _ := os.ReadDir(dir); code != exitDetached || len(files) > 0 {
			t.Fatalf("%s: code %d, files %v, %s", line, code, files, out)
		}
	}
}
