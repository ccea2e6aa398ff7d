// Command mutants tests the checkers of the protocol. It makes mistakes in the product, one at a
// time, and looks for a seed of the simulator or a test that fails with each. Run it with
// "make mutants".
//
// The mutants are generated from the conditions of the functions in testdata/functions.txt. All are
// compiled into the same test binaries with go's -overlay, and an environment variable switches
// one on. So the product has no hooks.
//
// testdata/killed.txt remembers what has killed each mutant. Only if that no longer fails does a
// search begin: a few seeds, then the tests of the mutant's package, then more seeds. A mutant that
// panics, hangs or runs out of memory counts as killed. The command fails for a survivor that
// testdata/survivors.txt does not explain.
//
// With -planted, the command runs the planted bugs instead, as "make planted-known" does. These are
// larger mistakes, written as diffs; see parsePlants. They too share one build; see plantAll. The
// simulator must find those of testdata/planted.txt, and integration/planted.md remembers a seed
// for each. Those of testdata/found-by-tests.txt name their test. A seed or a test counts only if
// it passes in the same build while no bug is switched on.
package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
)

// The files, by their paths from the root of the module.
const (
	dataDir       = "integration/internal/mutants/testdata/"
	functionsFile = dataDir + "functions.txt"
	killedFile    = dataDir + "killed.txt"
	survivorsFile = dataDir + "survivors.txt"
	buildDir      = "bin/mutants"

	plantedFile      = dataDir + "planted.txt"
	foundByTestsFile = dataDir + "found-by-tests.txt"
	tableFile        = "integration/planted.md"
	plantedBuildDir  = "bin/planted"
)

type options struct {
	only    *regexp.Regexp
	pool    int
	seeds   int
	workers int
	resume  bool
	all     bool
}

func main() {
	o := options{only: regexp.MustCompile("")}
	flag.TextVar(o.only, "only", o.only, "run only the mutants whose names match this `regexp`")
	flag.IntVar(&o.pool, "pool", 300, "choose among the seeds from 1 to this one")
	flag.IntVar(&o.seeds, "seeds", 100, "run at most so many seeds with each mutant")
	flag.IntVar(&o.workers, "p", runtime.NumCPU(), "run so many processes at once")
	flag.BoolVar(&o.resume, "resume", false, "do not run the remembered seeds and tests again")
	flag.BoolVar(&o.all, "all", false, "also search for the listed survivors, and for seeds in place of tests;\n"+
		"with -planted, ignore the remembered seeds")
	planted := flag.Bool("planted", false, "run the planted bugs instead; of the other flags, only -only, -p and -all apply")
	flag.Parse()
	run := runMutants
	if *planted {
		run = runPlanted
	}
	root, err := os.Getwd()
	if err == nil {
		err = run(root, o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runMutants(root string, o options) error {
	selection, err := os.ReadFile(filepath.Join(root, functionsFile))
	if err != nil {
		return err
	}
	g, err := generate(root, string(selection))
	if err != nil {
		return err
	}
	reasons, err := readNotes(filepath.Join(root, survivorsFile))
	if err != nil {
		return err
	}
	s, err := newSearch(root, g, o.workers)
	if err != nil {
		return err
	}
	mutants := filter(g.mutants, func(m *mutant) bool { return o.only.MatchString(m.name) })
	if !o.resume {
		if err := s.verify(filter(mutants, func(m *mutant) bool { return s.killer(m) != "" })); err != nil {
			return err
		}
	}
	if err := searchAll(s, filter(mutants, func(m *mutant) bool { return o.all || reasons[m.name] == "" }), o); err != nil {
		return err
	}
	return errors.Join(report(s, mutants, reasons), checkListed(s, g.mutants, reasons), s.save())
}

// newSearch returns a search that begins with the remembered kills, and keeps their file current.
func newSearch(root string, g *generator, workers int) (*search, error) {
	b, err := newBuild(root, filepath.Join(root, buildDir), g.files, hangLimit)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(root, killedFile)
	remembered, err := readNotes(file)
	s := &search{build: b, workers: workers, killers: map[*mutant]trial{}, tried: map[attempt]bool{}}
	for _, m := range g.mutants {
		s.killers[m] = trial(remembered[m.name])
	}
	s.save = func() error {
		text := "# What kills each mutant. \"make mutants\" writes this file. You may enter a test of another package.\n"
		for _, m := range g.mutants {
			if t := s.killers[m]; t != "" {
				text += fmt.Sprintf("%s\n\t%s\n", m.name, t)
			}
		}
		return os.WriteFile(file, []byte(text), 0o644)
	}
	return s, err
}

// searchAll looks for trials that kill the mutants, the cheapest kinds first.
func searchAll(s *search, mutants []*mutant, o options) error {
	var seeds []trial
	for seed := range o.pool {
		seeds = append(seeds, seedTrial(seed+1))
	}
	isAlive := func(m *mutant) bool { return s.killer(m) == "" }
	needsSeed := func(m *mutant) bool { return isAlive(m) || o.all && !s.killer(m).isSeed() }
	if err := s.try("first seeds", filter(mutants, needsSeed), seeds, min(firstSeeds, o.seeds)); err != nil {
		return err
	}
	byDir := map[string][]*mutant{}
	for _, m := range filter(mutants, isAlive) {
		byDir[m.dir] = append(byDir[m.dir], m)
	}
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		tests, err := s.build.tests(dir)
		if err != nil {
			return err
		}
		if err := s.try("tests of "+dir, byDir[dir], tests, len(tests)); err != nil {
			return err
		}
	}
	return s.try("more seeds", filter(mutants, needsSeed), seeds, o.seeds-firstSeeds)
}

// report prints the survivors and the totals. It returns an error if a survivor has no reason.
func report(s *search, mutants []*mutant, reasons map[string]string) error {
	var bySeeds, byTests, listed int
	var unexplained []*mutant
	for _, m := range mutants {
		switch t := s.killer(m); {
		case t.isSeed():
			bySeeds++
		case t != "":
			byTests++
		case reasons[m.name] != "":
			listed++
			fmt.Printf("%s\n\t%s\n", m.name, reasons[m.name])
		default:
			unexplained = append(unexplained, m)
		}
	}
	for _, m := range unexplained {
		seeds, tests := s.attempts(m)
		fmt.Printf("%s\n\t--- FAIL: survives %d seeds and %d tests\n", m.name, seeds, tests)
	}
	fmt.Printf("mutants: %d; the simulator kills %d, other tests kill %d; %d survive with a reason, %d without\n",
		len(mutants), bySeeds, byTests, listed, len(unexplained))
	if len(unexplained) > 0 {
		return fmt.Errorf("for each survivor, add a scenario or a test, delete the condition, "+
			"or say in %s why safety does not need it", survivorsFile)
	}
	return nil
}

// checkListed returns an error for each listed survivor that is killed or no longer exists.
func checkListed(s *search, mutants []*mutant, reasons map[string]string) (err error) {
	for _, name := range slices.Sorted(maps.Keys(reasons)) {
		if !slices.ContainsFunc(mutants, func(m *mutant) bool { return m.name == name && s.killer(m) == "" }) {
			err = errors.Join(err, fmt.Errorf("%q is killed or no longer exists; remove it from %s", name, survivorsFile))
		}
	}
	return err
}

func filter(mutants []*mutant, keep func(*mutant) bool) []*mutant {
	return slices.DeleteFunc(slices.Clone(mutants), func(m *mutant) bool { return !keep(m) })
}
