package integration

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

const unitFile = "../deploy/cluster-agent.service"

// The commands of deploy/README.md install the files that the unit needs. They run in an empty root
// directory, and the test's own group stands in for the new one.
func TestInstall(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	root := t.TempDir()
	paths := strings.NewReplacer(" bin/cluster", " "+binary, " /", " "+root+"/", "-g cluster", "-g $(id -g)")
	script := "trap - EXIT\nuseradd() { :; }\nmkdir -p $ROOT/usr/local/bin $ROOT/etc/systemd/system\n" +
		paths.Replace(code(t, "../deploy/README.md", "systemd", "sh")) +
		"$ROOT$(sed -n 's/^ExecStart=\\([^ ]*\\).*/\\1/p' $ROOT/etc/systemd/system/cluster-agent.service) version\n"
	if out, err := shell(t, "..", script, "ROOT="+root); err != nil || !strings.HasPrefix(out, "cluster ") {
		t.Fatalf("%v\n%s", err, out)
	}
}

// systemd accepts the unit, and rates its sandbox as strict.
func TestUnit(t *testing.T) {
	analyze := testenv.Program(t, "systemd-analyze")
	text, err := os.ReadFile(unitFile)
	if err != nil {
		t.Fatal(err)
	}
	unit := filepath.Join(t.TempDir(), filepath.Base(unitFile))
	if err := os.WriteFile(unit, []byte(strings.ReplaceAll(string(text), "/usr/local/bin/cluster", binary)), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(analyze, "verify", unit).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%v\n%s", err, out)
	}
	// The threshold is an exposure level of 1.5.
	if out, err := exec.Command(analyze, "security", "--offline=yes", "--threshold=15", unit).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// A member that is started by the unit's command tells systemd what it waits for. It says that it is
// ready when it serves.
func TestNotify(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	m, err := process.New(binary, dir, "m1", process.Settings{})
	must(err)
	text, err := os.ReadFile(unitFile)
	must(err)
	command := regexp.MustCompile(`(?m)^ExecStart=/usr/local/bin/cluster (.*)$`).FindSubmatch(text)
	if command == nil {
		t.Fatal("the unit has no ExecStart")
	}
	socket := filepath.Join(dir, "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	must(err)
	defer systemd.Close()
	must(systemd.SetReadDeadline(time.Now().Add(waitTimeout)))
	hear := func() string {
		b := make([]byte, 4096)
		n, err := systemd.Read(b)
		must(err)
		return string(b[:n])
	}

	agent := exec.Command(binary, strings.Fields(strings.ReplaceAll(string(command[1]), "/etc/cluster", filepath.Dir(m.Config())))...)
	agent.Env = append(os.Environ(), "NOTIFY_SOCKET="+socket)
	must(agent.Start())
	defer agent.Wait()
	defer agent.Process.Kill()
	for range 2 {
		if state := hear(); state != "WATCHDOG=1\nSTATUS=cluster: no cluster is known; join one, or bootstrap a new one" {
			t.Fatalf("without a cluster, the member says %q", state)
		}
	}
	expect(t, nil, 0, "", "bootstrap", "--voter", "m1="+m.Cluster, "--http-addr", m.HTTP, "--timeout", "1m")
	for !strings.HasSuffix(hear(), "\nSTATUS=ready\nREADY=1") {
	}
	must(agent.Process.Signal(syscall.SIGTERM))
	for hear() != "STOPPING=1" {
	}
}
