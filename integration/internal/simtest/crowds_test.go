package simtest

import (
	"flag"
	"math/rand/v2"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

var crowds = flag.Uint64("crowds", 0, "how many seeds TestCrowds runs; 0: as the tier says")

// TestCrowds gives every seed crowded tokens. Only a sixth of the seeds of TestSim have them.
func TestCrowds(t *testing.T) {
	testenv.SkipIfShort(t)
	const seedsForAllKinds = 60
	count := max(*crowds, testenv.ByTier[uint64](0, 3, testenv.Size[uint64](10, seedsForAllKinds)))
	counts := map[string]int{}
	upgraded := 0
	for seed := *start; seed < *start+count; seed++ {
		o := Draw(seed)
		o.addCrowds(optionRand{rand.New(rand.NewPCG(seed, 0))})
		s := mustPass(t, o)
		for kind, n := range s.Reach {
			counts[kind] += n
		}
		if o.Cluster.OlderFor > 0 && s.log.p.Cluster() >= upgrade.TokenParts {
			upgraded++
		}
	}
	t.Logf("%d clusters were upgraded during their run", upgraded)
	for _, kind := range reachKinds {
		if !strings.HasPrefix(kind, "token-") {
			continue
		}
		t.Logf("%s=%d", kind, counts[kind])
		if counts[kind] == 0 && count >= seedsForAllKinds {
			t.Errorf("no %s in %d seeds", kind, count)
		}
	}
}
