package simtest

import (
	"flag"
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	gotypes "go/types"
	"iter"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/internal/test/overlay"
	"chainmail/internal/test/testenv"
)

var (
	planted     = flag.Int("planted", 0, "run each planted bug with up to so many seeds")
	plantedOnly = flag.String("bug", "", "with -planted: these bugs alone, separated by commas")
	known       = flag.Bool("known", false, "with -planted: try the seed of the table first")
	tabulate    = flag.Bool("tabulate", false, "with -planted: write the table")
)

const (
	// plantedFile lists the bugs. Each has a name, a description and the changes of the source that
	// make it.
	plantedFile = "testdata/planted.txt"
	// elsewhereFile lists bugs that no seed is known to find, but that another test finds.
	elsewhereFile = "testdata/found-by-tests.txt"
	// plantedTable has the results of the last search for all bugs, which began with seed 1.
	plantedTable = root + "/integration/planted.md"
)

// plantedTimeout ends the search for a bug that keeps a run from ending. Nothing else would detect
// such a bug.
const plantedTimeout = 20 * time.Minute

// plant is a bug that the simulator has to find. No normal build contains it. The tests are built
// with changed copies of the files that the bug is in. A bug that only forces a condition of the
// protocol needs no plant, because ../mutants generates those.
type plant struct {
	name, what string
	test       string // only in elsewhereFile: the package, the test that finds it, and its flags
	edits      []overlay.Edit
}

// parsePlants reads a list of bugs. The first character of a line says what the line is:
//
//	# name: description   begins a bug
//	= package test flags  names the test that finds it; flags are optional
//	@ file                names the file of the edits that follow
//	' '                   a line of an edit that stays
//	-                     a line that the edit removes
//	+                     a line that the edit adds
//
// Each run of lines that begin with ' ', - or + is one edit.
func parsePlants(text string) (out []*plant) {
	var file string
	var e *overlay.Edit
	for line := range strings.Lines(text) {
		switch mark, rest := line[0], line[1:]; mark {
		case '#':
			name, what, _ := strings.Cut(strings.TrimSpace(rest), ": ")
			out = append(out, &plant{name: name, what: what})
			e = nil
		case '=':
			out[len(out)-1].test, e = strings.TrimSpace(rest), nil
		case '@':
			file, e = strings.TrimSpace(rest), nil
		case '\n':
			e = nil
		default:
			if p := out[len(out)-1]; e == nil {
				p.edits = append(p.edits, overlay.Edit{File: file})
				e = &p.edits[len(p.edits)-1]
			}
			if mark != '+' {
				e.Old += rest
			}
			if mark != '-' {
				e.New += rest
			}
		}
	}
	return out
}

// root is the path from this directory to the module's directory.
const root = "../../.."

// overlay writes the changed files, and the file that the go command needs to use them.
func (p *plant) overlay(dir string) (string, error) {
	files, err := overlay.Apply(root, p.edits)
	if err != nil {
		return "", err
	}
	return overlay.Write(root, dir, files)
}

var (
	foundSeed = regexp.MustCompile(`(?m)^\s+sim_test\.go:\d+: seed (\d+): (.*)$`)
	allRan    = regexp.MustCompile(`(?m)^sim: seeds=\d+ .* violations=0`)
)

// finding is the result of the search for a plant.
type finding struct {
	stale bool          // the seed of the table has not found the bug
	seed  string        // first seed that fails, "-" if none does, "error" if the search failed
	how   string        // the violation
	took  time.Duration // processor time for the seeds
	err   error
}

// build builds the tests with the bug in them.
func (p *plant) build(dir string) (string, error) {
	file, err := p.overlay(dir)
	if err != nil {
		return "", err
	}
	bin := filepath.Join(dir, "simtest")
	out, err := exec.Command("go", "test", "-c", "-overlay", file, "-vet=off", "-ldflags=-s -w", "-o", bin, ".").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return bin, nil
}

// maxRolls limits the schedules that find tries with the options of a known seed.
const maxRolls = 150

// find looks for a seed that fails with the bug. It tries the known seed first, unless that is 0.
// Almost any change of the core changes the schedule of that seed, but its options still favor the
// bug. So find tries other schedules with the same options before it starts again from seed 1.
func (p *plant) find(dir string, seeds, known int) finding {
	bin, err := p.build(dir)
	if err != nil {
		return finding{seed: "error", err: err}
	}
	for roll := range min(known, maxRolls) { // a search from seed 1 would need about known runs
		if f := p.run(bin, roll, "-seed", fmt.Sprint(known)); f.err == nil {
			return f
		}
	}
	f := p.run(bin, 0, "-seeds", fmt.Sprint(seeds), "-failures=1")
	f.stale = known != 0
	return f
}

// run runs the simulator with the bug. It uses one processor, because the searches for other bugs
// run at the same time. A run that also fails without the bug does not count.
func (p *plant) run(bin string, roll int, args ...string) finding {
	args = append(args, "-roll", fmt.Sprint(roll))
	c := exec.Command(bin, append(args, "-test.run=TestSim$", "-test.timeout="+plantedTimeout.String())...)
	c.Env = append(os.Environ(), "GOMAXPROCS=1")
	out, err := c.CombinedOutput()
	f := finding{seed: "-", took: c.ProcessState.UserTime() + c.ProcessState.SystemTime()}
	switch m := foundSeed.FindSubmatch(out); {
	case m != nil:
		f.seed, f.how = string(m[1]), string(m[2])
		seed, _ := strconv.ParseUint(f.seed, 10, 64)
		o := Draw(seed)
		o.Roll = uint64(roll)
		if strings.Contains(f.how, undecided) {
			f.err = fmt.Errorf("seed %d: %s", seed, f.how)
		} else if err := New(o).Run(); err != nil {
			f.err = fmt.Errorf("seed %d fails without the bug too: %w", seed, err)
		}
	case err != nil || !allRan.Match(out):
		f.seed, f.err = "error", fmt.Errorf("%w\n%s", err, out)
	default:
		f.err = fmt.Errorf("not found by %s: %s", args, p.what)
	}
	return f
}

func readPlants(t *testing.T, file string) []*plant {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return parsePlants(string(b))
}

// TestPlants checks that the lists still fit the source. The old lines of each edit must be in
// their file exactly once. The nightly tier also checks that the changed packages compile.
func TestPlants(t *testing.T) {
	// The importer needs GOROOT, which -trimpath removes from the binary.
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	build.Default.GOROOT = strings.TrimSpace(string(goroot))
	names := map[string]bool{}
	fset := token.NewFileSet()
	imports := importer.ForCompiler(fset, "source", nil)
	for _, p := range slices.Concat(readPlants(t, elsewhereFile), readPlants(t, plantedFile)) {
		files, err := overlay.Apply(root, p.edits)
		if err == nil && testenv.Nightly {
			err = compiles(fset, imports, files)
		}
		if err != nil {
			t.Errorf("%s: %v", p.name, err)
		}
		if names[p.name] || p.what == "" || len(p.edits) == 0 {
			t.Errorf("%s is there twice, or incomplete", p.name)
		}
		names[p.name] = true
	}
	if len(names) < 25 {
		t.Errorf("%d bugs are planted; 25 are the least", len(names))
	}
}

// compiles returns an error if a package does not compile with changed files. The files are named
// by their paths from the root.
func compiles(fset *token.FileSet, imports gotypes.Importer, changed map[string]string) error {
	dirs := map[string]bool{}
	for name := range changed {
		dirs[filepath.Dir(name)] = true
	}
	for dir := range dirs {
		p, err := build.ImportDir(filepath.Join(root, dir), 0)
		if err != nil {
			return err
		}
		var parsed []*ast.File
		for _, name := range p.GoFiles {
			var text any // nil: what is on disk
			if new, ok := changed[filepath.Join(dir, name)]; ok {
				text = new
			}
			f, err := parser.ParseFile(fset, filepath.Join(root, dir, name), text, 0)
			if err != nil {
				return err
			}
			parsed = append(parsed, f)
		}
		if _, err := (&gotypes.Config{Importer: imports}).Check(dir, fset, parsed, nil); err != nil {
			return err
		}
	}
	return nil
}

// tableLine matches a line of the table: name, description, seed and violation.
var tableLine = regexp.MustCompile(`(?m)^\| ([a-z-]+) \| (.*?) \| (\d+) \| .* \|$`)

// knownSeeds returns the seeds in the table, by the names of the bugs.
func knownSeeds(t *testing.T) map[string]int {
	b, err := os.ReadFile(plantedTable)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]int{}
	for _, m := range tableLine.FindAllStringSubmatch(string(b), -1) {
		out[m[1]], _ = strconv.Atoi(m[3]) // tableLine matches only digits
	}
	return out
}

// TestPlantedTable checks that the table has exactly the planted bugs, in the same order and with
// the same descriptions.
func TestPlantedTable(t *testing.T) {
	b, err := os.ReadFile(plantedTable)
	if err != nil {
		t.Fatal(err)
	}
	var is, want []string
	for _, m := range tableLine.FindAllStringSubmatch(string(b), -1) {
		is = append(is, m[1]+": "+m[2])
	}
	for _, p := range readPlants(t, plantedFile) {
		want = append(want, p.name+": "+p.what)
	}
	if !slices.Equal(is, want) {
		t.Errorf("the table has %d bugs and %d are planted, or their words differ; make planted writes it again", len(is), len(want))
	}
}

// TestPlanted checks that the simulator finds each planted bug. "make planted" runs it.
func TestPlanted(t *testing.T) {
	if *planted == 0 {
		t.Skip("takes long; make planted runs it")
	}
	var ps []*plant
	for _, p := range readPlants(t, plantedFile) {
		if *plantedOnly == "" || strings.Contains(","+*plantedOnly+",", ","+p.name+",") {
			ps = append(ps, p)
		}
	}
	seeds := map[string]int{}
	if *known {
		seeds = knownSeeds(t)
	}
	table := "# Planted bugs\n\nEach is built into the code in turn (`integration/internal/simtest/testdata/planted.txt`), " +
		"and the simulator runs seeds from 1 on until one fails.\n" +
		"`make planted` does that and writes this table; `make nightly` tries the options of that seed first. Other tests\n" +
		"find those that no seed is known to find; `integration/internal/simtest/testdata/found-by-tests.txt` names a test for each.\n\n" +
		"| bug | what it does | found by seed | how it showed |\n|---|---|---|---|\n"
	fmt.Printf("%-26s %11s %8s\n", "bug", "seeds until", "seconds")
	found := 0
	for i, f := range findAll(ps, seeds, t.TempDir()) {
		if f.err != nil {
			t.Errorf("%s: %v", ps[i].name, f.err)
		} else {
			found++
		}
		if f.stale {
			fmt.Printf("%-26s is no longer found by seed %d of the table\n", ps[i].name, seeds[ps[i].name])
		}
		fmt.Printf("%-26s %11s %8.1f  %s\n", ps[i].name, f.seed, f.took.Seconds(), short(f.how))
		table += fmt.Sprintf("| %s | %s | %s | %s |\n", ps[i].name, ps[i].what, f.seed, strings.ReplaceAll(short(f.how), "|", "/"))
	}
	if *tabulate && found == len(ps) {
		if err := os.WriteFile(plantedTable, []byte(table), 0o644); err != nil {
			t.Error(err)
		}
	}
	summary = fmt.Sprintf("planted: %d of %d found", found, len(ps))
}

// TestPlantedElsewhere checks that other tests find the bugs of elsewhereFile. "make planted" runs
// it.
func TestPlantedElsewhere(t *testing.T) {
	if *planted == 0 {
		t.Skip("takes long; make planted runs it")
	}
	for _, p := range readPlants(t, elsewhereFile) {
		if *plantedOnly != "" && !slices.Contains(strings.Split(*plantedOnly, ","), p.name) {
			continue
		}
		file, err := p.overlay(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		fields := strings.Fields(p.test)
		dir, pattern := fields[0], fields[1]
		args := []string{"test", "-count=1", "-vet=off", "-failfast", "-overlay", file, "-run", "^" + pattern + "$", root + "/" + dir}
		out, err := exec.Command("go", append(args, fields[2:]...)...).CombinedOutput()
		if test, _, _ := strings.Cut(pattern, "/"); !strings.Contains(string(out), "--- FAIL: "+test+" ") {
			t.Errorf("%s: %s of %s does not find it, %v\n%s", p.name, pattern, dir, err, out)
		} else {
			t.Logf("%s: %.600s", p.name, out)
		}
	}
}

// findAll looks for bugs, as many at a time as there are processors. It yields the results in the
// order of the bugs.
func findAll(ps []*plant, seeds map[string]int, dir string) iter.Seq2[int, finding] {
	out := make([]chan finding, len(ps))
	for i := range ps {
		out[i] = make(chan finding, 1)
	}
	var next atomic.Int64
	for range runtime.NumCPU() {
		go func() {
			for i := next.Add(1) - 1; i < int64(len(ps)); i = next.Add(1) - 1 {
				sub := filepath.Join(dir, ps[i].name)
				if err := os.Mkdir(sub, 0o700); err != nil {
					out[i] <- finding{seed: "error", err: err}
					continue
				}
				out[i] <- ps[i].find(sub, *planted, seeds[ps[i].name])
				os.RemoveAll(sub)
			}
		}()
	}
	return func(yield func(int, finding) bool) {
		for i := range ps {
			if !yield(i, <-out[i]) {
				return
			}
		}
	}
}

// short returns the beginning of a violation.
func short(s string) string {
	const maximum = 100
	if len(s) > maximum {
		return s[:maximum] + "…"
	}
	return s
}
