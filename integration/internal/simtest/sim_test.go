package simtest

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

var (
	seeds   = flag.Int("seeds", 0, "how many seeds to run; 0: as the tier says")
	start   = flag.Uint64("start", 1, "first seed")
	one     = flag.Uint64("seed", 0, "run this seed alone")
	show    = flag.Bool("show", false, "print the whole trace")
	without = flag.String("without", "", "kinds of trouble to turn off, separated by commas; all for every kind")
	roll    = flag.Uint64("roll", 0, "which of the runs with these options, as Shrink names it")
	keys    = flag.Int("keys", 0, "how many keys, as Shrink names it; 0: as the seed says")
	length  = flag.Duration("length", 0, "of the first phase, as Shrink names it; 0: as the seed says")
	shrink  = flag.Bool("shrink", false, "turn off what a failing seed does not need to fail")
	limit   = flag.Duration("for", 0, "stop after so long; 0: when all seeds have run")
	maximum = flag.Int("failures", 3, "stop after so many failing seeds")
)

// summary is the last line that a run of the tests prints.
var summary string

// TestMain prints the summary after all other output.
func TestMain(m *testing.M) {
	upgrade.Features = append(upgrade.Features, "nothing; it is there for tests")
	debug.SetGCPercent(400) // a run keeps little and allocates much
	code := m.Run()
	if summary != "" {
		fmt.Println(summary)
	}
	os.Exit(code)
}

// options returns a seed's options, changed as the flags say.
func options(t *testing.T, seed uint64) Options {
	o := Draw(seed)
	o.Roll = *roll
	if *without != "" {
		var err error
		if o, err = o.Without(strings.Split(*without, ",")...); err != nil {
			t.Error(err)
		}
	}
	o.Load.Keys, o.Length = cmp.Or(*keys, o.Load.Keys), cmp.Or(*length, o.Length)
	return o
}

// tally adds up the results of runs.
type tally struct {
	mu            sync.Mutex
	next, end     uint64 // the seeds that are still to be run
	ran           int
	events        int
	faults, reach map[string]int // by kind
	virtual       time.Duration
	hash          uint64            // sum of all traces' hashes, so the order of runs does not matter
	bad           map[uint64]string // failures by seed
}

// take returns the next seed. Seeds are taken in order, so that the lowest failing seed is always
// found.
func (y *tally) take(until time.Time) (uint64, bool) {
	y.mu.Lock()
	defer y.mu.Unlock()
	if y.next == y.end || len(y.bad) >= *maximum || !until.IsZero() && time.Now().After(until) {
		return 0, false
	}
	y.next++
	return y.next - 1, true
}

func (y *tally) add(s *Sim, err error) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.ran, y.events, y.virtual = y.ran+1, y.events+s.Events, y.virtual+s.Now()
	y.hash += s.Hash()
	for k, n := range s.Faults {
		y.faults[k] += n
	}
	for k, n := range s.Reach {
		y.reach[k] += n
	}
	if err != nil {
		y.bad[s.o.Seed] = fmt.Sprintf("%v\n%s", err, failure(s, s.o))
	}
}

// manySeeds is a number of seeds in which every kind of fault occurs. If a kind is missing in that
// many seeds, it is never drawn.
const manySeeds = 500

// kinds formats how often each kind occurred. In many seeds none may be missing.
func (y *tally) kinds(t *testing.T, what string, names []string, counts map[string]int) (line string, sum int) {
	line = what + ":"
	for _, k := range names {
		n := counts[k]
		line += fmt.Sprintf(" %s=%d", k, n)
		sum += n
		if n == 0 && y.ran >= manySeeds && *without == "" {
			t.Errorf("%s: no %s in %d seeds", what, k, y.ran)
		}
	}
	for k := range counts {
		if !slices.Contains(names, k) {
			t.Errorf("%s: %s is not listed", what, k)
		}
	}
	return line, sum
}

// TestSim runs seeds, several at a time. For a failure it prints the seed, its options, the end of
// the trace and the command that runs it again.
func TestSim(t *testing.T) {
	count := cmp.Or(*seeds, testenv.ByTier(10, 25, testenv.Size(25, manySeeds)))
	y := &tally{next: *start, end: *start + uint64(count), faults: map[string]int{}, reach: map[string]int{}, bad: map[uint64]string{}}
	if *one != 0 {
		y.next, y.end = *one, *one+1
	}
	begin := time.Now()
	var until time.Time
	if *limit != 0 {
		until = begin.Add(*limit)
	}
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for seed, ok := y.take(until); ok; seed, ok = y.take(until) {
				s := New(options(t, seed))
				if *show {
					s.trace.out = os.Stdout
				}
				y.add(s, s.Run())
			}
		})
	}
	wg.Wait()
	for _, seed := range slices.Sorted(maps.Keys(y.bad)) {
		t.Errorf("seed %d: %s", seed, y.bad[seed])
	}
	t.Logf("%.0f events/s", float64(y.events)/time.Since(begin).Seconds())
	faults, sum := y.kinds(t, "faults", faultKinds, y.faults)
	reached, _ := y.kinds(t, "reached", reachKinds, y.reach)
	summary = fmt.Sprintf("%s\n%s\nsim: seeds=%d events=%d virtual_hours=%.2f faults=%d hash=%016x violations=%d",
		reached, faults, y.ran, y.events, y.virtual.Hours(), sum, y.hash, len(y.bad))
}

// Six watchers share room for two messages. They must all get their turn in the end.
func TestOverloadedWatchersFinish(t *testing.T) {
	o := Draw(1798434550285)
	o.Load.Watchers, o.Cluster.Limits.Queued = 6, 2
	mustPass(t, o)
}

// A member discards its old copy of a key that it is about to gain, and its disk hangs until the
// change has been aborted. The drop must be checked against the placement under which it was decided.
func TestDropSyncedUnderLaterPlacement(t *testing.T) {
	mustPass(t, Draw(1798706182273))
}

// mustPass runs one simulation and returns it. It fails the test if there is a violation.
func mustPass(t *testing.T, o Options) *Sim {
	t.Helper()
	s := New(o)
	if err := s.Run(); err != nil {
		t.Fatalf("seed %d: %v\n%s", o.Seed, err, failure(s, o))
	}
	return s
}

// failure returns everything that is needed to look into a failing run.
func failure(s *Sim, o Options) string {
	out := fmt.Sprintf("options %v\n%s\nagain: go test ./integration/internal/simtest -run 'TestSim$' -seed %d -show",
		o, strings.Join(s.Trace(), "\n"), o.Seed)
	if *without != "" {
		out += " -without " + *without
	}
	if *shrink {
		less, off := Shrink(o)
		again := New(less)
		err := again.Run()
		out += fmt.Sprintf("\nshrunk: options %v\nshrunk: %v\n%s", less, err, strings.Join(again.Trace(), "\n"))
		if *without != "" {
			off = append(off, *without)
		}
		out += fmt.Sprintf("\nagain: go test ./integration/internal/simtest -run 'TestSim$' "+
			"-seed %d -without '%s' -roll %d -keys %d -length %s -show",
			less.Seed, strings.Join(off, ","), less.Roll, less.Load.Keys, less.Length)
	}
	return out
}

// TestSimDeterministic runs each seed twice and checks that both traces are the same, line by line.
func TestSimDeterministic(t *testing.T) {
	testenv.SkipIfShort(t)
	last := testenv.ByTier[uint64](0, 3, testenv.Size[uint64](3, 50))
	for seed := uint64(1); seed <= last; seed++ {
		a, b := New(Draw(seed)), New(Draw(seed))
		a.Run()
		b.Run()
		if a.Hash() != b.Hash() || a.Events != b.Events {
			t.Fatalf("seed %d gave two traces", seed)
		}
	}
}
