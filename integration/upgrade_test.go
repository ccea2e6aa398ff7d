package integration

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"chainmail"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

const memberProgram = "./integration/internal/member"

// TestUpgrade replaces the programs of a release's cluster, member by member and under load: by the
// present one, back to the release, and forward again. Then it finalizes the upgrade. No caller sees
// an error, nor does a Go client that was built at the release. If the cluster version has risen, the
// release refuses a new snapshot, does not start any more, and says which program to start.
func TestUpgrade(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	newest := upgrade.Supported().Newest
	for _, release := range testenv.Sample(t, process.Releases) {
		t.Run(release.Version, func(t *testing.T) {
			source := t.TempDir()
			if err := release.CheckOutWith(source, "..", memberProgram+"/caller"); err != nil {
				t.Fatal(err)
			}
			toolchain := goOfRelease(t, release)
			older := buildWith(t, toolchain, source, memberProgram)
			caller := buildWith(t, toolchain, source, memberProgram+"/caller")
			t.Run("present", func(t *testing.T) { testUpgrade(t, older, caller, build(t, "..", memberProgram), newest) })
			// The present code may have no new cluster version, but this program always has one.
			t.Run("later", func(t *testing.T) { testUpgrade(t, older, caller, buildLater(t), newest+1) })
		})
	}
}

// goOfRelease returns the go command to build a release with. The first one gets Go 1.26, as it had then,
// so that the test notices what depends on the toolchain.
func goOfRelease(t *testing.T, release process.Release) string {
	if release != process.Releases[0] {
		return "go"
	}
	installed, _ := filepath.Abs("../bin/.go1.26/bin/go")
	for _, command := range []string{"go1.26", installed} {
		if out, _ := goCommand(command, "version").Output(); strings.Contains(string(out), " go1.26") {
			t.Logf("%s is built with %s", release.Version, out)
			return command
		}
	}
	t.Run("with Go 1.26", func(t *testing.T) {
		t.Skipf("%s is built with the present Go; put a command go1.26 into PATH, or run .ci/install nightly", release.Version)
	})
	return "go"
}

// goCommand returns a command of the named toolchain. Go sets GOROOT for tests if it has switched to another one.
func goCommand(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	if name != "go" {
		cmd.Env = append(cmd.Environ(), "GOROOT=", "GOTOOLCHAIN=local")
	}
	return cmd
}

// testUpgrade takes the paths of three programs, and the newest cluster version that newer supports.
func testUpgrade(t *testing.T, older, caller, newer string, newest int) {
	c := &actorCluster{startClusterWith(t, older, 3, process.Settings{Store: chainmail.StorePebble}, nil)}
	released := c.placement().ClusterVersion
	client := startCaller(c.cluster, caller)
	with := func(binary string) func(*process.Member) {
		return func(m *process.Member) {
			client.awaitRounds()
			c.restartWith(binary, m)
		}
	}
	// The restarts after finalizing read what the new cluster version has stored.
	finalize := func(m *process.Member) {
		if m == c.members[0] {
			if n := c.countLaterFields(); n > 0 {
				t.Errorf("got %d messages with the later field before the upgrade is final, want none", n)
			}
			expect(t, c.cluster, 0, fmt.Sprintf("cluster version %d,", released), "upgrade", "status")
			expect(t, c.cluster, 0, fmt.Sprintf("cluster version %d, the newest", newest), "upgrade", "finalize", "--yes")
		}
		with(newer)(m)
	}
	c.rollingRestart(with(newer), with(older), with(newer), finalize)
	client.awaitRounds()
	client.finish()
	if newest > upgrade.Supported().Newest && c.countLaterFields() == 0 {
		t.Error("got no message with the later field after the upgrade is final")
	}
	if newest > released {
		c.checkRefusesSnapshot(older, newer)
	}

	m := c.members[2]
	c.restartWith(older, m)
	if newest == released {
		c.awaitReady(c.members...)
		return
	}
	if err := m.Wait(waitContext(t)); err == nil || m.Running() {
		t.Errorf("the older program of %s has not failed: %v", m.ID, err)
	}
	advice := func(text string) bool { return len(logLines(t, m, text)) > 0 }
	if !advice("the version of this program that wrote it") && !advice("start it with the program that member") &&
		!advice("start a program that does") {
		t.Errorf("%s does not say which program to start:\n%s", m.ID, m.Tail(5))
	}
}

// restartWith stops a member, and starts it with another program.
func (c *cluster) restartWith(binary string, m *process.Member) {
	c.t.Helper()
	c.must(m.Signal(syscall.SIGTERM))
	c.awaitExit(m)
	m.Replace(binary)
	c.must(m.Start())
	c.client.SetEndpoints(c.endpoints())
}

// callerProcess is a process of integration/internal/member/caller.
type callerProcess struct {
	c              *cluster
	cmd            *exec.Cmd
	stdin          io.Closer
	stdout, stderr testenv.Buffer
}

func startCaller(c *cluster, binary string) *callerProcess {
	p := &callerProcess{c: c, cmd: exec.CommandContext(c.t.Context(), binary, c.set.Join...)}
	p.cmd.Stdout = &p.stdout
	p.cmd.Stderr = &p.stderr
	var err error
	p.stdin, err = p.cmd.StdinPipe()
	c.must(err)
	c.must(p.cmd.Start())
	return p
}

func (p *callerProcess) rounds() int { return strings.Count(p.stdout.String(), "\n") }

// awaitRounds waits until the client has completed some more rounds of calls.
func (p *callerProcess) awaitRounds() {
	p.c.t.Helper()
	want := p.rounds() + 5
	p.c.until("the Go client goes on", func(context.Context) (bool, string) {
		if failure := p.stderr.String(); failure != "" {
			p.c.t.Fatalf("the Go client has failed after %d rounds: %s", p.rounds(), failure)
		}
		return p.rounds() >= want, fmt.Sprint(p.rounds(), " rounds")
	})
}

// finish lets the client check the effects of its calls, and waits for its end.
func (p *callerProcess) finish() {
	p.c.t.Helper()
	p.c.must(p.stdin.Close())
	if err := p.cmd.Wait(); err != nil {
		p.c.t.Fatalf("the Go client has failed after %d rounds: %v: %s", p.rounds(), err, &p.stderr)
	}
	p.c.t.Logf("the Go client has completed %d rounds", p.rounds())
}

// build builds the program pkg of the module in dir, and returns its path.
func build(t *testing.T, dir, pkg string, flags ...string) string {
	t.Helper()
	return buildWith(t, "go", dir, pkg, flags...)
}

// buildWith is build with the named go command.
func buildWith(t *testing.T, toolchain, dir, pkg string, flags ...string) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), filepath.Base(pkg))
	args := slices.Concat([]string{"build", "-C", dir, "-o", binary}, flags, []string{pkg})
	if out, err := goCommand(toolchain, args...).CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", pkg, err, out)
	}
	return binary
}
