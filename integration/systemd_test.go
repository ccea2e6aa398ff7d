package integration

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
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

// unitSetting returns the words of all lines of the unit that have a setting.
func unitSetting(t *testing.T, name string) []string {
	return strings.Fields(strings.Join(submatches(`(?m)^`+name+`=(.*)$`, readFile(t, unitFile)), " "))
}

// The unit restarts a member after the signal of its watchdog, which Go handles like a panic or a fatal
// error. It does not after a wrong configuration.
func TestUnitRestartsOnlyAfterCrash(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	for args, wantRestart := range map[string]bool{"--dev --http-port 0 --cluster-port 0": true, "--config missing.hcl": false} {
		script := fmt.Sprintf(`ulimit -c %s; exec "$0" agent %s`, unitSetting(t, "LimitCORE")[0], args)
		agent := exec.CommandContext(waitContext(t), "sh", "-c", script, binary)
		agent.Env = unitSetting(t, "Environment")
		log, err := agent.StderrPipe()
		if err == nil {
			err = agent.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		for lines := bufio.NewScanner(log); lines.Scan(); {
			if strings.Contains(lines.Text(), "member is running") {
				agent.Process.Signal(syscall.SIGABRT)
			}
		}
		err = agent.Wait()
		isFinal := slices.Contains(unitSetting(t, "RestartPreventExitStatus"), fmt.Sprint(agent.ProcessState.ExitCode()))
		if got := err != nil && !isFinal; got != wantRestart {
			t.Errorf("agent %s ends with %v: got the restart %t, want %t", args, err, got, wantRestart)
		}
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
