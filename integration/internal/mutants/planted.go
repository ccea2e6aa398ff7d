package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// plantedSeeds limits the search for a planted bug that begins with seed 1.
	plantedSeeds = 2000
	// maxRolls limits the schedules that are tried with the options of a remembered seed.
	maxRolls = 150
	// plantedLimit is the processor time after which a search ends, because the bug may hang a run.
	plantedLimit = 20 * time.Minute
	// maxViolationBytes keeps the rows of the table short.
	maxViolationBytes = 100
)

// finding says what has found a planted bug.
type finding struct {
	trial     trial
	violation string // only for a seed
}

// hunt looks for the planted bugs, in a build that contains them all.
type hunt struct {
	build    *build
	controls memo[trial, struct{}]
}

// runPlanted checks that each planted bug is found, and keeps the table current.
func runPlanted(root string, o options) error {
	plants, err := readPlants(root)
	if err != nil {
		return err
	}
	files, err := plantAll(root, plants)
	if err != nil {
		return err
	}
	table, err := readTable(root)
	if err != nil {
		return err
	}
	// With this tag, a test still runs if it moves to a later tier.
	b, err := newBuild(root, filepath.Join(root, plantedBuildDir), files, plantedLimit, "-tags=nightly")
	if err != nil {
		return err
	}
	h := &hunt{build: b}
	selected := slices.DeleteFunc(slices.Clone(plants), func(p *plant) bool { return !o.only.MatchString(p.name) })
	var mu sync.Mutex
	var missed []error
	err = forEach("planted bugs", o.workers, selected, func(p *plant) error {
		mu.Lock()
		known := table[p.name].trial
		mu.Unlock()
		if o.all {
			known = ""
		}
		f, cost, err := h.find(p, known)
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			missed = append(missed, fmt.Errorf("--- FAIL: %s (%s): %w", p.name, p.what, err))
			f.trial = "NOT FOUND"
		} else {
			table[p.name] = f
		}
		fmt.Printf("%-28s %6.1f s  %s\n", p.name, cost.Seconds(), f.trial)
		return os.WriteFile(filepath.Join(root, tableFile), []byte(formatTable(plants, table)), 0o644)
	})
	fmt.Printf("planted: %d of %d found\n", len(selected)-len(missed), len(selected))
	return errors.Join(err, errors.Join(missed...))
}

// find returns a trial that fails with a bug and passes without, and the processor time of the search.
func (h *hunt) find(p *plant, known trial) (f finding, cost time.Duration, err error) {
	var o outcome
	for _, t := range p.trials(known) {
		if o, err = h.build.run(t+" -test.v", "PLANTED="+p.name); err != nil {
			return f, cost, err
		}
		cost += o.cost
		if f = findingOf(t, o); f.trial != "" {
			return f, cost, h.control(f.trial)
		}
	}
	return f, cost, fmt.Errorf("nothing reports a failure; the last run ends with:\n%s", tail(o.output))
}

// trials returns what may find the bug, in the order in which to try it.
//
// Almost any change of the core changes the schedule of the known seed, but its options still favor
// the bug. So other schedules with the same options come before a search from seed 1.
func (p *plant) trials(known trial) (trials []trial) {
	if p.test != "" {
		return []trial{p.test}
	}
	if known != "" {
		trials = append(trials, known)
		seed, _ := strconv.Atoi(strings.Fields(string(known))[1]) // tableRow matches only digits
		for roll := 1; roll < min(seed, maxRolls); roll++ {       // a search from seed 1 would need about seed runs
			trials = append(trials, trial(fmt.Sprintf("seed %d -roll %d", seed, roll)))
		}
	}
	return append(trials, trial(fmt.Sprintf("seed 0 -seeds %d -failures 1", plantedSeeds)))
}

var failedSeed = regexp.MustCompile(`(?m)^\s+sim_test\.go:\d+: seed (\d+): (.*)$`)

// findingOf returns the part of a trial that has failed, or no trial. Unlike with a generated mutant,
// a crash or a hang does not count: the test itself must report the failure.
func findingOf(t trial, o outcome) finding {
	if !o.failed {
		return finding{}
	}
	words := strings.Fields(string(t))
	if t.isSeed() {
		m := failedSeed.FindSubmatch(o.output)
		if m == nil {
			return finding{}
		}
		if words[1] == "0" {
			t = trial("seed " + string(m[1]))
		}
		return finding{trial: t, violation: shorten(string(m[2]))}
	}
	if !bytes.Contains(o.output, []byte("--- FAIL: "+words[1]+" ")) {
		return finding{}
	}
	// Flags select seeds, which are subtests. The control needs only the one that has failed.
	subtest := regexp.MustCompile(`--- FAIL: (` + words[1] + `/\d+) `).FindSubmatch(o.output)
	if len(words) > 2 && subtest != nil {
		words[1] = string(subtest[1])
	}
	return finding{trial: trial(strings.Join(words, " "))}
}

// control returns an error unless a trial passes while no bug is switched on, and skips nothing.
func (h *hunt) control(t trial) error {
	_, err := h.controls.get(t, func() (struct{}, error) {
		o, err := h.build.run(t+" -test.v", "PLANTED=")
		hasPassed := bytes.Contains(o.output, []byte("--- PASS: ")) && !bytes.Contains(o.output, []byte("--- SKIP: "))
		if err == nil && (o.failed || !hasPassed) {
			err = fmt.Errorf("%s fails or is skipped without any bug:\n%s", t, tail(o.output))
		}
		return struct{}{}, err
	})
	return err
}

// tail returns the end of a test's output.
func tail(output []byte) []byte {
	const maxBytes = 2000
	return output[max(0, len(output)-maxBytes):]
}

// shorten returns the beginning of a violation, as a cell of the table.
func shorten(violation string) string {
	if len(violation) > maxViolationBytes {
		violation = strings.ToValidUTF8(violation[:maxViolationBytes], "") + "…"
	}
	return strings.ReplaceAll(violation, "|", "/")
}

const tableHead = `# Planted bugs

The simulator must find each bug of [planted.txt](internal/mutants/testdata/planted.txt). ` + "`make planted-known`" + ` tries the
seed below first, and ` + "`make planted`" + ` searches from seed 1. Both write this table. The bugs that no seed is known to find
are in [found-by-tests.txt](internal/mutants/testdata/found-by-tests.txt), each with the test that finds it.

| bug | what it does | found by seed | how it showed |
|---|---|---|---|
`

// tableRow matches a row of the table: name, description, seed and violation.
var tableRow = regexp.MustCompile(`(?m)^\| ([a-z-]+) \| .*? \| (\d+(?: -roll \d+)?) \| (.*) \|$`)

// readTable returns the remembered findings of the simulator, by the names of the bugs.
func readTable(root string) (map[string]finding, error) {
	text, err := os.ReadFile(filepath.Join(root, tableFile))
	table := map[string]finding{}
	for _, m := range tableRow.FindAllStringSubmatch(string(text), -1) {
		table[m[1]] = finding{trial: trial("seed " + m[2]), violation: m[3]}
	}
	return table, err
}

func formatTable(plants []*plant, table map[string]finding) string {
	var out strings.Builder
	out.WriteString(tableHead)
	for _, p := range plants {
		if f := table[p.name]; p.test == "" {
			fmt.Fprintf(&out, "| %s | %s | %s | %s |\n", p.name, p.what, strings.TrimPrefix(string(f.trial), "seed "), f.violation)
		}
	}
	return out.String()
}
