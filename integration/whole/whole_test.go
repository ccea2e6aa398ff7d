package whole

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/testenv"
)

var (
	start   = flag.Uint64("start", 4, "first seed")
	seeds   = flag.Uint64("seeds", 4, "number of seeds")
	maximum = flag.Duration("for", 0, "end after this time; 0: run all seeds")
	rest    = flag.Duration("rest", 0, "how long a cluster is idle after its workload, for example 48h; 0: as its seed says")
	logs    = flag.Bool("logs", false, "write the logs of all members to stderr")
)

const (
	// stuckAfter is the longest real time that a run may take, without the idle time that -rest
	// sets.
	stuckAfter = 10 * time.Minute
	// minIdleSpeedup is how many times faster than real time an idle cluster must run.
	minIdleSpeedup = 60
)

func TestWhole(t *testing.T) {
	testenv.SkipIfShort(t)
	began := time.Now()
	for seed := *start; seed < *start+*seeds && (*maximum == 0 || time.Since(began) < *maximum); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Run("faults", func(t *testing.T) {
				s := NewScript(seed)
				s.Rest = cmp.Or(*rest, s.Rest)
				runSeed(t, seed, s, func(t *testing.T, log hclog.Logger) string { return Run(t, s, log) })
			})
			t.Run("features", func(t *testing.T) {
				s := NewFeatureScript(seed)
				runSeed(t, seed, s, func(t *testing.T, log hclog.Logger) string { return RunFeatures(t, s, log) })
			})
		})
	}
}

func runSeed(t *testing.T, seed uint64, s fmt.Stringer, run func(*testing.T, hclog.Logger) string) {
	began, name := time.Now(), t.Name()
	stuck := time.AfterFunc(stuckAfter+*rest/minIdleSpeedup, func() {
		debug.SetTraceback("all") // the stacks tell a deadlock from an overloaded machine
		panic(fmt.Sprintf("virtual time stands still, or a run takes too long\n%s", s))
	})
	defer stuck.Stop()
	log := hclog.NewNullLogger()
	if *logs {
		log = hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: os.Stderr})
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		virtual := time.Now()
		if wrong := run(t, log); wrong != "" {
			t.Errorf("%s\n%sagain: go test ./integration/whole -run %s -start %d -seeds 1 -logs", wrong, s, name, seed)
		}
		t.Logf("%s took %s", time.Since(virtual).Truncate(time.Second), time.Since(virtual))
	})
	t.Logf("real time %s", time.Since(began).Truncate(time.Millisecond))
}
