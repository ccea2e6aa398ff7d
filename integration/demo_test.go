package integration

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// verdict is the JSON report that the demo promises.
type verdict struct {
	Verdict      string             `json:"verdict"`
	Members      []string           `json:"members"`
	Acknowledged int                `json:"acknowledged"`
	Lost         int                `json:"lost"`
	WrongReads   int                `json:"wrong_reads"`
	Unanswered   int                `json:"unanswered"`
	Errors       map[string]int     `json:"errors"`
	Imported     int                `json:"imported_rows"`
	Verified     int                `json:"verified_rows"`
	Transfers    map[string]int     `json:"transfers"`
	Pause        map[string]float64 `json:"pause_ms"`
	Quiet        map[string]float64 `json:"quiet_ms"`
	Changes      []struct {
		ID, Kind string
		Steps    []string
		Seconds  float64
		Waited   map[string]float64 `json:"waited_ms"`
		Keys     int                `json:"keys_moved"`
		Bytes    int                `json:"bytes_moved"`
	} `json:"changes"`
	Seconds float64 `json:"seconds"`
}

func demo(t *testing.T, args ...string) (v verdict, talk string, code int) {
	t.Helper()
	cmd := exec.Command(binary, append([]string{"demo", "--format", "json"}, args...)...)
	var out, e bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &e
	cmd.Run()
	if out.Len() > 0 {
		if err := json.Unmarshal(out.Bytes(), &v); err != nil {
			t.Fatalf("%v: %s", err, out.Bytes())
		}
	}
	return v, e.String(), cmd.ProcessState.ExitCode()
}

func TestDemo(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	v, talk, code := demo(t)
	if code != 0 || v.Verdict != "pass" || v.Lost+v.WrongReads+v.Unanswered != 0 ||
		v.Imported != 11008 || v.Verified != v.Imported || v.Acknowledged < 2000 || v.Seconds > 180 ||
		v.Transfers["succeeded"] < 100 || v.Transfers["compensated"] == 0 {
		t.Fatalf("exit code %d, %+v\n%s", code, v, talk)
	}
	var kinds []string
	for _, c := range v.Changes {
		kind, _, _ := strings.Cut(c.Kind, " m")
		kinds = append(kinds, kind)
		t.Logf("%-15s %4.1f s, callers waited %v ms", c.Kind, c.Seconds, c.Waited)
		if c.Waited["max"] <= 0 {
			t.Errorf("%s: nobody asked anything meanwhile", c.Kind)
		}
	}
	want := []string{"replace", "swap", "restart", "restart", "restart", "restart", "restart", "kill leader", "remove dead", "leave"}
	if !slices.Equal(kinds, want) || v.Changes[0].Keys < 10000 || v.Changes[0].Bytes < 1<<20 || len(v.Members) != 3 {
		t.Fatalf("%v instead of %v; %+v", kinds, want, v)
	}
	chain, swap := v.Changes[0].Steps, v.Changes[1].Steps
	if !slices.Equal(chain, []string{"+m4", "+m5", "+m6", "-m1"}) || !slices.Equal(swap, []string{"+m7 -m2"}) {
		t.Errorf("got the steps %q and %q, want a chain and a swap", chain, swap)
	}
	if v.Quiet["p99"] <= 0 {
		t.Errorf("got %v ms without an event, want a p99", v.Quiet)
	}
	t.Logf("%d writes, errors %v, pauses %v ms, %.0f s", v.Acknowledged, v.Errors, v.Pause, v.Seconds)
	if p := v.Pause["p99"]; p > 1000 { // the goal is 100 ms, but machines that run tests are busy
		t.Errorf("p99 of the longest waits in planned events is %.0f ms", p)
	}
}

// The demo accepts any CSV, more members, and a store in memory.
func TestDemoWithOtherInput(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	var csv strings.Builder
	csv.WriteString("name,note\n")
	for i := range 300 {
		fmt.Fprintf(&csv, "n%d,\"a \"\"note\"\"\nof two lines, %d\"\n", i, i)
	}
	file := filepath.Join(t.TempDir(), "in.csv")
	if err := os.WriteFile(file, []byte(csv.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	v, talk, code := demo(t, "--input", file, "--key", "name", "--members", "4", "--store", "memory", "--duration", "1s")
	if code != 0 || v.Verdict != "pass" || v.Verified != 300 || len(v.Members) != 4 || v.Transfers["succeeded"] == 0 {
		t.Fatalf("exit code %d, %+v\n%s", code, v, talk)
	}
	if _, talk, code := demo(t, "--input", file, "--key", "nope"); code != 2 || !strings.Contains(talk, "no column") {
		t.Errorf("a missing key column: %d %s", code, talk)
	}
	if _, talk, code := demo(t, "--members", "2"); code != 2 || !strings.Contains(talk, "at least 3") {
		t.Errorf("too few members: %d %s", code, talk)
	}
}

// The demo leaves no process behind when it is interrupted or killed.
func TestDemoLeavesNoProcess(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		cmd := exec.Command(binary, "demo", "--duration", "60s")
		dir := t.TempDir()
		cmd.Env = append(os.Environ(), "TMPDIR="+dir)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		agents := func() (out []string) {
			ps, _ := filepath.Glob("/proc/[0-9]*/cmdline")
			for _, p := range ps {
				b, _ := os.ReadFile(p)
				if strings.Contains(string(b), dir) {
					out = append(out, p)
				}
			}
			return out
		}
		wait := func(what string, ok func() bool) {
			for end := time.Now().Add(waitTimeout); !ok(); time.Sleep(20 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatalf("%s: %s: %v", s, what, agents())
				}
			}
		}
		wait("no members run", func() bool { return len(agents()) >= 3 })
		cmd.Process.Signal(s)
		cmd.Wait()
		if code := cmd.ProcessState.ExitCode(); s == syscall.SIGINT && code != 130 {
			t.Errorf("interrupted: exit code %d", code)
		}
		wait("members are left", func() bool { return len(agents()) == 0 })
	}
}
