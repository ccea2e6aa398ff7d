package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"chainmail"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

// TestUpgrade replaces the programs of all members, one after the other and under load: by the present
// one, back to the older one, and forward again. Then it raises the cluster version. No caller sees an
// error. Afterwards, the older program does not start any more, and says which one to start.
func TestUpgrade(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	for _, release := range process.Releases {
		t.Run(release.Version, func(t *testing.T) { testUpgrade(t, release) })
	}
}

func testUpgrade(t *testing.T, release process.Release) {
	older := build(t, checkOut(t, release), "./integration/internal/member")
	newer := build(t, "..", "./integration/internal/member/later") // supports one more cluster version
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

// The example tickets stores workflows, topics, indexes, messages, reminders and times of expiry.
// What its baseline build has written, to disks or to a snapshot, still adds up for the present build.
func TestBaselineDataIsRead(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	baseline := build(t, checkOut(t, process.Releases[0]), "./examples/tickets")
	present := build(t, "..", "./examples/tickets")
	dir := t.TempDir()
	tickets := func(binary string, c *cluster, line string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), binary, strings.Fields(line)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "CLUSTER_TIMEOUT=1m",
			"CLUSTER_HTTP_ADDR="+c.members[0].HTTP, "CLUSTER_MEMBERS="+c.members[0].Cluster)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("tickets %s: %v\n%s", line, err, out)
		}
		return string(out)
	}
	upgraded := startClusterWith(t, baseline, 3, process.Settings{Store: chainmail.StorePebble}, nil)
	tickets(baseline, upgraded, "load --rate 20 --duration 3s")
	tickets(baseline, upgraded, "snapshot save baseline.snap")
	listRuns := func(binary string, c *cluster) string { // sorted, because the builds differ in their order
		lines := strings.Lines(tickets(binary, c, "workflow list purchase --status succeeded --format ndjson"))
		return strings.Join(slices.Sorted(lines), "")
	}
	runs := listRuns(baseline, upgraded)
	for _, m := range upgraded.members {
		upgraded.must(m.Signal(syscall.SIGTERM))
		upgraded.awaitExit(m)
		m.Replace(present)
		upgraded.must(m.Start())
		upgraded.awaitReady(upgraded.members...)
	}
	restored := startClusterWith(t, present, 1, process.Settings{}, nil)
	tickets(present, restored, "snapshot restore baseline.snap --overwrite --yes")

	for _, c := range []*cluster{upgraded, restored} {
		tickets(present, c, "audit")
		if got := listRuns(present, c); got != runs || !strings.Contains(got, "{") {
			t.Errorf("got the runs\n%s\nwant\n%s", got, runs)
		}
	}
	tickets(present, upgraded, "load --rate 20 --duration 1s") // continues the topic and its subscriber
	tickets(present, upgraded, "audit")
}

// checkOut returns a directory with the source of a release.
func checkOut(t *testing.T, release process.Release) string {
	t.Helper()
	dir := t.TempDir()
	if err := process.CheckOut(release.Commit, dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

// build builds the program pkg of the module in dir, and returns its path.
func build(t *testing.T, dir, pkg string) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), filepath.Base(pkg))
	if out, err := exec.Command("go", "build", "-C", dir, "-o", binary, pkg).CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", pkg, err, out)
	}
	return binary
}
