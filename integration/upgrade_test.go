package integration

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"chainmail"
	"chainmail/internal/process"
	"chainmail/internal/testenv"
	"chainmail/internal/upgrade"
)

// TestUpgrade replaces the programs of all members, one after the other and under load: by the present
// one, back to the older one, and forward again. Then it raises the cluster version. No caller sees an
// error. Afterwards, the older program does not start any more, and says which one to start.
func TestUpgrade(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	older, newer := buildOlder(t), buildLater(t)
	c := &actorCluster{startClusterWith(t, older, 3, process.Settings{Store: chainmail.StorePebble}, nil)}
	with := func(binary string) func(m *process.Member) {
		return func(m *process.Member) {
			c.must(m.Signal(syscall.SIGTERM))
			c.awaitExit(m)
			m.Replace(binary)
			c.must(m.Start())
			c.client.SetEndpoints(c.endpoints())
		}
	}
	newest := strconv.Itoa(upgrade.Supported().Newest + 1)
	finalized := false
	c.rollingRestart(with(newer), with(older), with(newer), func(m *process.Member) {
		if !finalized {
			expect(t, c.cluster, 0, "all members support "+newest, "upgrade", "status")
			expect(t, c.cluster, 0, "cluster version "+newest+", the newest that its members support", "upgrade", "finalize", "--yes")
			expect(t, c.cluster, 0, "", "messages", "resume") // needs the new cluster version
			finalized = true
		}
	})
	m := c.members[2]
	c.must(m.Signal(syscall.SIGTERM))
	c.awaitExit(m)
	m.Replace(older)
	c.must(m.Start())
	if err := m.Wait(waitContext(t)); err == nil || m.Running() {
		t.Errorf("the older program of %s has not failed: %v", m.ID, err)
	}
	advice := func(text string) bool { return len(logLines(t, m, text)) > 0 }
	if !advice("start the version of this program that wrote it") && !advice("start it with the program that member") &&
		!advice("start a program that does") {
		t.Errorf("%s does not say which program to start:\n%s", m.ID, m.Tail(5))
	}
}

// buildOlder builds integration/member from the sources of the older build.
func buildOlder(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := process.CheckOutOlder(dir); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-C", dir, "-trimpath", "-o", "older", "./integration/member").CombinedOutput(); err != nil {
		t.Fatalf("build the older program: %v\n%s", err, out)
	}
	return filepath.Join(dir, "older")
}

// buildLater builds integration/member as a version that supports one more cluster version.
func buildLater(t *testing.T) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "newer")
	if out, err := exec.Command("go", "build", "-o", binary, "./member/later").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	return binary
}
