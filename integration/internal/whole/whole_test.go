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

	"chainmail/internal/test/testenv"
)

var (
	start   = flag.Uint64("start", 4, "first seed")
	seeds   = flag.Uint64("seeds", 0, "number of seeds; 0: the fixed ones")
	maximum = flag.Duration("for", 0, "end after this time; 0: run all seeds")
	rest    = flag.Duration("rest", 0, "how long a cluster is idle after its workload, for example 48h; 0: as its seed says")
	verbose = flag.Bool("logs", false, "write the logs of all members to stderr")
)

const (
	// stuckAfter is the longest real time that a run may take, without the idle time that -rest
	// sets.
	stuckAfter = 10 * time.Minute
	// minIdleSpeedup is how many times faster than real time an idle cluster must run.
	minIdleSpeedup = 60
)

// fixedSeeds draw a rollout, other indexes, a declared loss, removals, faults of disks, and low limits
// with and without workers. Seed 108 has a suspension and a replaced program. They make few calls; a seed
// with many takes ten times as long. The gate runs the first two, and make soak all.
// In 12012, the cluster time goes back before a restore. In 12091, a disk hangs while an index is built.
// In 18015, the leader's clock jumps back just before the first ring.
var fixedSeeds = []uint64{19, ingestingSeed, 1, 70, 104, 108, 12012, 12091, 18015}

// ingestingSeed lets durable members join a ring with keys.
const ingestingSeed = 25

// ingestedBytes is the size of its states. A spool with less becomes an ordinary write.
const ingestedBytes = 256 << 10

func TestWhole(t *testing.T) {
	testenv.SkipIfShort(t)
	defer debug.SetGCPercent(debug.SetGCPercent(300)) // a run allocates gigabytes, and keeps little
	ran, swaps := 0, map[string]int{}
	run := func(seed uint64) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := NewScript(seed)
			s.Rest = cmp.Or(*rest, s.Rest)
			if seed == ingestingSeed {
				s.MustIngest = true
				s.Type.Body = ingestedBytes
			}
			ran++
			for outcome, n := range runScript(t, s) {
				swaps[outcome] += n
			}
		})
	}
	if *seeds == 0 {
		for _, seed := range fixedSeeds[:testenv.ByTier(0, 2, testenv.Size(2, len(fixedSeeds)))] {
			run(seed)
		}
	}
	began := time.Now()
	for seed := *start; seed < *start+*seeds && (*maximum == 0 || time.Since(began) < *maximum); seed++ {
		run(seed)
	}
	fmt.Printf("whole: seeds=%d swaps=%v\n", ran, swaps)
	for _, outcome := range swapOutcomes {
		if swaps[outcome] == 0 && ran >= manySeeds {
			t.Errorf("no swap had the outcome %q in %d seeds", outcome, ran)
		}
	}
}

// manySeeds is a number of seeds in which each of swapOutcomes occurs.
const manySeeds = 150

// runScript runs a script, and returns how often each of swapOutcomes has occurred.
func runScript(t *testing.T, s *Script) (swaps map[string]int) {
	began, name := time.Now(), t.Name()
	stuck := time.AfterFunc(stuckAfter+*rest/minIdleSpeedup, func() {
		debug.SetTraceback("all") // the stacks tell a deadlock from an overloaded machine
		panic(fmt.Sprintf("virtual time stands still, or a run takes too long\n%s", s))
	})
	defer stuck.Stop()
	log := hclog.NewNullLogger()
	if *verbose {
		log = hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: os.Stderr})
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		virtual := time.Now()
		var wrong string
		if wrong, swaps = Run(t, s, log); wrong != "" {
			t.Errorf("%s\nagain: go test ./integration/internal/whole -run %s -start %d -seeds 1 -logs", wrong, name, s.Seed)
		}
		t.Logf("%svirtual time %s", s, time.Since(virtual).Truncate(time.Second))
	})
	t.Logf("real time %s", time.Since(began).Truncate(time.Millisecond))
	return swaps
}
