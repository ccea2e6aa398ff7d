package integration

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/process"
	"chainmail/internal/testenv"
)

// The Raft log of a member is damaged while the member is down. The member does not start, and its
// error says what to do. With an empty directory it joins again.
func TestDamagedLog(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{Store: chainmail.StorePebble})
	want := c.writeKeys(10)
	m := c.members[2]
	c.must(m.Kill())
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
	c.must(os.Rename(m.Data(), m.Data()+".damaged"))
	c.must(m.Start())
	c.client.SetEndpoints(c.endpoints())
	c.awaitReady(c.members...)
	c.checkKeys(want)
}
