package main

import (
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/test/overlay"
	"chainmail/internal/test/testenv"
)

func mustReadPlants(t *testing.T) []*plant {
	t.Helper()
	plants, err := readPlants(moduleRoot)
	if err != nil {
		t.Fatal(err)
	}
	return plants
}

// The old lines of each edit are in their file exactly once, the edit can be switched at run time,
// and the test that a bug names exists.
func TestPlantsFitTheSource(t *testing.T) {
	plants := mustReadPlants(t)
	if len(plants) < 150 {
		t.Errorf("got %d planted bugs, want at least 150", len(plants))
	}
	originals := map[string]*sourceFile{}
	for _, p := range plants {
		if err := p.addTo(moduleRoot, originals); err != nil {
			t.Errorf("%s: %v", p.name, err)
		}
		if words := strings.Fields(string(p.test)); len(words) > 0 && !hasTest(t, words[0], words[1]) {
			t.Errorf("%s: %s has no test %s", p.name, words[0], words[1])
		}
	}
}

func hasTest(t *testing.T, dir, name string) bool {
	files, _ := filepath.Glob(filepath.Join(moduleRoot, dir, "*_test.go")) // the pattern is valid
	return slices.ContainsFunc(files, func(file string) bool {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(text), "\nfunc "+name+"(")
	})
}

func TestPlantsCompile(t *testing.T) {
	testenv.SkipUnlessNightly(t) // it compiles most of the product again
	files, err := plantAll(moduleRoot, mustReadPlants(t))
	if err != nil {
		t.Fatal(err)
	}
	list, err := overlay.Write(moduleRoot, t.TempDir(), files)
	if err != nil {
		t.Fatal(err)
	}
	packages := map[string]bool{}
	for name := range files {
		packages["./"+path.Dir(name)] = true
	}
	c := exec.Command("go", slices.AppendSeq([]string{"build", "-overlay", list}, maps.Keys(packages))...)
	c.Dir = moduleRoot
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestTableHasASeedForEachPlant(t *testing.T) {
	table, err := readTable(moduleRoot)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(moduleRoot, tableFile))
	if err != nil {
		t.Fatal(err)
	}
	plants := mustReadPlants(t)
	lacksSeed := func(p *plant) bool { return p.test == "" && table[p.name].trial == "" }
	if string(text) != formatTable(plants, table) || slices.ContainsFunc(plants, lacksSeed) {
		t.Errorf("%s does not match %s; make planted-known writes it again", tableFile, plantedFile)
	}
}

func TestPlantAllRejectsWhatCannotBeSwitched(t *testing.T) {
	root := writeTree(t, map[string]string{"p/p.go": `package p
const c = 1
var v int = 2
type T struct{ a, b int }
func f(n int) {}
`})
	for _, c := range []struct{ old, patched, want string }{
		{"c = 1", "c = 2", `cannot switch "const c = 1"`},
		{"v int", "v uint", `cannot switch "v int = 2"`},
		{"a, b int", "a int", `cannot switch "T struct`},
		{"n int", "n uint", `cannot switch "func f`},
		{"func f", "func g", `cannot switch "func f`},
		{"func f", "func g() {}\nfunc f", "got 5 declarations, want 4"},
		{"absent", "", "0 times"},
	} {
		edit := overlay.Edit{File: "p/p.go", Old: c.old, New: c.patched}
		_, err := plantAll(root, []*plant{{name: "bug", edits: []overlay.Edit{edit}}})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q for %q: got error %v, want %q", c.patched, c.old, err, c.want)
		}
	}
}

// plantedModule has a bug for each kind of edit. The names of the others say why they must not count.
var plantedModule = map[string]string{
	"go.mod": "module m\ngo 1.27\n",
	"p/p.go": `package p
var start = 0
type Adder[T ~int] struct {
sum T
}
func (a *Adder[T]) add(_ string, x T) {
a.sum += x
}
func Sum(xs ...int) (sum int) {
a, sum := &Adder[int]{}, start
for _, x := range xs { a.add("", x) }
sum += a.sum
return
}
`,
	"p/p_test.go": `package p
		import ("flag"; "fmt"; "os"; "testing")
		var seeds = flag.Int("seeds", 0, "")
		func TestSum(t *testing.T) { if Sum(1, 2) != 3 { t.Fail() } }
		func TestBroken(t *testing.T) { t.Fail() }
		func TestSkipped(t *testing.T) { if Sum() == 0 { t.Skip() }; t.Fail() }
		func TestCrash(t *testing.T) { if Sum() != 0 { os.Exit(1) } }
		func TestSeeds(t *testing.T) {
			for i := range *seeds { t.Run(fmt.Sprint(i), func(t *testing.T) { if Sum(i) != i || i > 5 { t.Fail() } }) }
		}`,
	simulatorDir + "/sim_test.go": `package simtest
		import ("flag"; "testing"; "m/p")
		var seed, seeds, roll, _ = flag.Int("seed", 0, ""), flag.Int("seeds", 0, ""), flag.Int("roll", 0, ""), flag.Int("failures", 0, "")
		func TestSim(t *testing.T) {
			for s := max(*seed, 1); s <= max(*seed, *seeds); s++ {
				if x := s * (*roll + 1); p.Sum(x) != x { t.Fatalf("seed %d: got|want", s) }
			}
		}`,
	tableFile: "| rolled | x | 4 | x |\n| stale | x | 2 | x |\n",
	plantedFile: `# rolled: 12 is lost
@ p/p.go
+if x == 12 { return }
 a.sum += x

# stale: 7 is lost
@ p/p.go
+if x == 7 { return }
 a.sum += x
`,
	foundByTestsFile: `# variable: x
= p TestSum
@ p/p.go
-var start = 0
+var start = 1

# field-and-import: x
= p TestSeeds -seeds 10
@ p/p.go
 package p
+import "slices"

 sum T
+all []T

-a.sum += x
+a.all = append(a.all, x)
+a.sum = min(3, slices.Max(a.all))

# named-result: x
= p TestSum
@ p/p.go
-sum += a.sum
+sum -= a.sum

# harmless: x
= p TestSum
@ p/p.go
-sum += a.sum
+sum = sum + a.sum
` + startsWithOne("broken", "TestBroken") + startsWithOne("skipped", "TestSkipped") +
		startsWithOne("missing", "TestMissing") + startsWithOne("crashed", "TestCrash"),
}

func startsWithOne(bug, test string) string {
	return "# " + bug + ": x\n= p " + test + "\n@ p/p.go\n-var start = 0\n+var start = 1\n"
}

func TestRunPlantedCountsOnlyFailuresThatTheBugCauses(t *testing.T) {
	testenv.SkipUnlessNightly(t) // it builds test binaries
	root := writeTree(t, plantedModule)
	err := runPlanted(root, options{only: regexp.MustCompile(""), workers: 2})
	if err == nil {
		t.Fatal("got no error, want one for each bug that is not found")
	}
	var missed []string
	for _, m := range regexp.MustCompile(`--- FAIL: (\S+) \(x\)`).FindAllStringSubmatch(err.Error(), -1) {
		missed = append(missed, m[1])
	}
	slices.Sort(missed)
	if want := []string{"broken", "crashed", "harmless", "missing", "skipped"}; !slices.Equal(missed, want) {
		t.Errorf("got the missed bugs %q, want %q\n%v", missed, want, err)
	}
	got, err := readTable(root)
	want := map[string]finding{"rolled": {"seed 4 -roll 2", "got/want"}, "stale": {"seed 7", "got/want"}}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got the table %v, %v, want %v", got, err, want)
	}
}
