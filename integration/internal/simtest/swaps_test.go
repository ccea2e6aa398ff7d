package simtest

import (
	"math/rand/v2"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
)

// TestSwaps gives every seed many swaps. Only a tenth of the seeds of TestSim have them.
func TestSwaps(t *testing.T) {
	testenv.SkipIfShort(t)
	const seedsForAllKinds = 150
	last := testenv.ByTier[uint64](0, 4, testenv.Size[uint64](15, seedsForAllKinds))
	counts := map[string]int{}
	for seed := uint64(1); seed <= last; seed++ {
		o := Draw(seed)
		o.addSwaps(optionRand{rand.New(rand.NewPCG(seed, 0))})
		for kind, n := range mustPass(t, o).Faults {
			counts[kind] += n
		}
	}
	for _, kind := range faultKinds {
		if !strings.HasPrefix(kind, "swap") {
			continue
		}
		t.Logf("%s=%d", kind, counts[kind])
		if counts[kind] == 0 && (kind == "swap" || last == seedsForAllKinds) {
			t.Errorf("no %s in %d seeds", kind, last)
		}
	}
}
