package integration

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"chainmail/internal/process"
)

// checkDamagedLogIsRefused damages the Raft log of a stopped member. The member must not start,
// and its error must say what to do.
func checkDamagedLogIsRefused(t *testing.T, c *cluster, m *process.Member) {
	path := filepath.Join(m.Data(), "raft", "raft.db")
	raw, err := os.ReadFile(path)
	c.must(err)
	copy(raw, make([]byte, os.Getpagesize()))
	c.must(os.WriteFile(path, raw, 0o600))
	c.must(m.Start())
	err = m.Wait(waitContext(t))
	var exit *exec.ExitError
	if !errors.As(err, &exit) || exit.ExitCode() != 1 || !strings.Contains(err.Error(), "store is damaged") ||
		!strings.Contains(err.Error(), "leave the other files") || strings.Contains(err.Error(), "goroutine") {
		t.Errorf("with a damaged log it ends with %v", err)
	}
}
