package chainmail_test

import (
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/watchdog"
)

func TestMemoryLimitSizesTheMember(t *testing.T) {
	const limit = 512 << 20
	before := watchdog.RuntimeLimit()
	n, err := chainmail.Start(t.Context(), chainmail.Config{BindAddr: "127.0.0.1:0", DataDir: t.TempDir(),
		Limits: chainmail.Limits{Memory: limit}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if got := watchdog.RuntimeLimit(); got == 0 || got > limit {
		t.Errorf("got the runtime limit %d, want at most %d", got, limit)
	}
	if got := n.Admin().Limits(); got.QueuedBytes > limit/16 || got.ClientBytes > limit/16 || got.ClientConnections != 512 {
		t.Errorf("got %+v, want queues of at most a sixteenth of the memory, and one client for each MiB", got)
	}
	if err := n.Admin().SetLimits(chainmail.Limits{Memory: limit / 4}); err == nil || !strings.Contains(err.Error(), "restart") {
		t.Errorf("got %v for a limit that the block cache would fill, want the advice to restart", err)
	}
	want := chainmail.DefaultLimits()
	want.Memory = 8 * limit
	if err := n.Admin().SetLimits(want); err != nil || n.Admin().Limits() != want {
		t.Errorf("got %+v and %v, want %+v", n.Admin().Limits(), err, want)
	}
	n.Close()
	if got := watchdog.RuntimeLimit(); got != before {
		t.Errorf("got the runtime limit %d after Close, want %d", got, before)
	}
}
