package main

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
)

const moduleRoot = "../../.."

// writeTree writes files to a new directory, and returns that.
func writeTree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		file := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestGenerateForcesConditionsAndLeavesOutOperands(t *testing.T) {
	root := writeTree(t, map[string]string{"p/p.go": `package p

func (x *T) f(a, b, c bool) bool {
	named := a && b &&
		c
	if named {
		return x.n == 1
	}
	switch {
	case a || b && !c:
	}
	switch x.n {
	case 1:
	}
	return a
}

func other(a bool) { if a {} }
`})
	g, err := generate(root, "# a comment\np T.f\n")
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, m := range g.mutants {
		got = append(got, strings.TrimPrefix(m.name, "p.T.f: "))
	}
	want := []string{
		"c -> true", "a -> true", "b -> true", "named -> true", "named -> false", "x.n == 1 -> true", "x.n == 1 -> false",
		"a || b && !c -> true", "a || b && !c -> false", "a -> false", "b && !c -> false", "b -> true (2)", "!c -> true",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got mutants\n%q, want\n%q", got, want)
	}
}

// The selected functions exist, so that none drops out when it is renamed.
func TestSelectionFitsTheSource(t *testing.T) {
	selection, err := os.ReadFile(filepath.Join(moduleRoot, functionsFile))
	if err == nil {
		_, err = generate(moduleRoot, string(selection))
	}
	if err != nil {
		t.Error(err)
	}
}

func TestNotesBelongToTheNamesAbove(t *testing.T) {
	root := writeTree(t, map[string]string{"notes": "# a comment\na\nb\n\tone\n\ttwo\nc\n\tthree\nwithout\n\nd\n\tfour\n"})
	got, err := readNotes(filepath.Join(root, "notes"))
	if want := map[string]string{"a": "one two", "b": "one two", "c": "three", "d": "four"}; err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

// The module of this test has a simulator whose seed 2 checks one condition, and a test that checks
// another. Nothing checks the third.
func TestRunFindsKillersAndFailsForSurvivors(t *testing.T) {
	testenv.SkipUnlessNightly(t) // it builds test binaries
	root := writeTree(t, map[string]string{
		"go.mod": "module m\ngo 1.27\n",
		"p/p.go": "package p\nfunc All(a, b, c bool) bool { all := a && b && c; return all }\n",
		"p/p_test.go": `package p
			import "testing"
			func TestB(*testing.T) { for leak := []byte{0}; All(true, false, true); leak = append(leak, leak...) {} }`,
		simulatorDir + "/sim_test.go": `package simtest
			import ("flag"; "testing"; "m/p")
			var seed = flag.Int("seed", 0, "")
			func TestSim(*testing.T) { if *seed == 2 && p.All(false, true, true) { panic(0) } }`,
		functionsFile: "p All\n",
		killedFile:    "p.All: a -> true\n\tseed 1\n",
		survivorsFile: "",
	})
	o := options{only: regexp.MustCompile(""), pool: 3, seeds: 3, workers: 2}
	for _, c := range []struct {
		survivors string
		passes    bool
	}{
		{"", false},
		{"p.All: c -> true\n\tIt only saves work.\n", true},
		{"p.All: c -> true\np.All: a -> true\n\tIt only saves work.\n", false},
	} {
		if err := os.WriteFile(filepath.Join(root, survivorsFile), []byte(c.survivors), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := runMutants(root, o); (err == nil) != c.passes {
			t.Errorf("with the survivors %q: got error %v, want success: %t", c.survivors, err, c.passes)
		}
		got, err := readNotes(filepath.Join(root, killedFile))
		if want := map[string]string{"p.All: a -> true": "seed 2", "p.All: b -> true": "p TestB"}; err != nil || !maps.Equal(got, want) {
			t.Errorf("got the kills %v, %v, want %v", got, err, want)
		}
	}
}
