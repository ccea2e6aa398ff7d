package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/internal/test/overlay"
)

// trial is a run of the simulator ("seed 26") or of a test ("engine/core TestRunsAreApart"). Flags
// of the test binary may follow.
type trial string

const simulatorDir = "integration/internal/simtest"

func seedTrial(seed int) trial { return trial(fmt.Sprint("seed ", seed)) }

func (t trial) isSeed() bool { return strings.HasPrefix(string(t), "seed ") }

// command returns the package of a trial, and the arguments of its test binary.
func (t trial) command() (dir string, args []string) {
	words := strings.Fields(string(t))
	if t.isSeed() {
		return simulatorDir, append([]string{"-test.run=^TestSim$", "-seed"}, words[1:]...)
	}
	pattern := "^" + strings.ReplaceAll(words[1], "/", "$/^") + "$" // a subtest follows a slash
	return words[0], append([]string{"-test.run=" + pattern}, words[2:]...)
}

// memo calls a function once for each key. It is safe for concurrent use.
type memo[K comparable, V any] struct{ calls sync.Map }

func (m *memo[K, V]) get(key K, f func() (V, error)) (V, error) {
	call, _ := m.calls.LoadOrStore(key, sync.OnceValues(f))
	return call.(func() (V, error))()
}

// build is the module with some files replaced. It compiles each test binary when it is needed.
type build struct {
	root     string   // of the module
	dir      string   // has the replaced files and the binaries
	flags    []string // of go test
	cpuLimit time.Duration
	binaries memo[string, binary] // by package
	profiles memo[trial, profile]
}

type binary struct {
	path string
	hash [sha256.Size]byte
}

// newBuild writes an overlay for the go command to dir. The files are named by their paths from root.
func newBuild(root, dir string, files map[string]string, cpuLimit time.Duration, flags ...string) (*build, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	list, err := overlay.Write(root, dir, files)
	return &build{root: root, dir: dir, flags: append(flags, "-vet=off", "-overlay", list), cpuLimit: cpuLimit}, err
}

// binary returns the test binary of a package.
func (b *build) binary(pkg string) (binary, error) {
	return b.binaries.get(pkg, func() (binary, error) {
		path := filepath.Join(b.dir, strings.ReplaceAll(pkg, "/", "_")+".test")
		c := exec.Command("go", slices.Concat([]string{"test", "-c", "-o", path}, b.flags, []string{"./" + pkg})...)
		c.Dir = b.root
		if out, err := c.CombinedOutput(); err != nil {
			return binary{}, fmt.Errorf("build the tests of %s: %s: %w", pkg, out, err)
		}
		content, err := os.ReadFile(path)
		return binary{path, sha256.Sum256(content)}, err
	})
}

// tests returns a trial for each test of a package.
func (b *build) tests(pkg string) (trials []trial, err error) {
	bin, err := b.binary(pkg)
	if err != nil {
		return nil, err
	}
	out, err := exec.Command(bin.path, "-test.list=^Test").Output()
	for name := range strings.FieldsSeq(string(out)) {
		trials = append(trials, trial(pkg+" "+name))
	}
	return trials, err
}

// memoryLimitKiB ends a mutant that allocates without end.
const memoryLimitKiB = 3 << 20

// outcome is the result of a trial. One that panics or exceeds a limit has failed too.
type outcome struct {
	failed bool
	cost   time.Duration // processor time
	output []byte
}

// run runs a trial in a process of its own, with additional environment variables.
func (b *build) run(t trial, env ...string) (outcome, error) {
	pkg, args := t.command()
	bin, err := b.binary(pkg)
	if err != nil {
		return outcome{}, err
	}
	// The limit is on processor time, so that a busy machine kills no mutant.
	limits := fmt.Sprintf(`ulimit -t %.0f; ulimit -d %d; exec "$@"`, b.cpuLimit.Seconds(), memoryLimitKiB)
	c := exec.Command("sh", append([]string{"-c", limits, "sh", bin.path, "-test.failfast", "-test.timeout=1h"}, args...)...)
	c.Dir = filepath.Join(b.root, pkg)
	c.Env = append(append(os.Environ(), "GOMAXPROCS=1", "RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=1ms"), env...)
	out, err := c.CombinedOutput()
	if _, hasRun := errors.AsType[*exec.ExitError](err); err != nil && !hasRun {
		return outcome{}, fmt.Errorf("run %s: %w", t, err)
	}
	// The simulator also fails if it gives up on checking a history. That shows no mistake.
	isUndecided := bytes.Contains(out, []byte("not decided within the time for a search"))
	return outcome{err != nil && !isUndecided, c.ProcessState.UserTime() + c.ProcessState.SystemTime(), out}, nil
}

// profile describes a trial without any mutant.
type profile struct {
	Cost time.Duration
	// Hits has the mutants that would change a value, by ID, and the binary logarithm of how often,
	// plus 1. The trial cannot kill any other mutant.
	Hits map[int]int
}

// profile runs a trial without any mutant, unless an earlier process has done so with the same
// binary. It is an error if the trial fails, because it would then seem to kill every mutant.
func (b *build) profile(t trial) (profile, error) {
	return b.profiles.get(t, func() (p profile, err error) {
		pkg, _ := t.command()
		bin, err := b.binary(pkg)
		if err != nil {
			return p, err
		}
		file := filepath.Join(b.dir, fmt.Sprintf("%x.json", sha256.Sum256(append(bin.hash[:], t...))))
		if saved, err := os.ReadFile(file); err == nil && json.Unmarshal(saved, &p) == nil {
			return p, nil
		}
		if p, err = b.record(t, file+".log"); err != nil {
			return p, err
		}
		saved, err := json.Marshal(p)
		return p, errors.Join(err, os.WriteFile(file, saved, 0o644))
	})
}

func (b *build) record(t trial, log string) (profile, error) {
	if err := os.WriteFile(log, nil, 0o644); err != nil {
		return profile{}, err
	}
	defer os.Remove(log)
	o, err := b.run(t, "MUTANT_LOG="+log)
	if err != nil {
		return profile{}, err
	}
	if o.failed {
		return profile{}, fmt.Errorf("%s fails without any mutant:\n%.2000s", t, o.output)
	}
	p := profile{Cost: o.cost, Hits: map[int]int{}}
	ids, err := os.ReadFile(log)
	for word := range strings.FieldsSeq(string(ids)) {
		id, _ := strconv.Atoi(word) // mutate writes only numbers
		p.Hits[id]++
	}
	return p, err
}
