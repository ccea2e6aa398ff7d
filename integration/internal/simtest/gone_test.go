package simtest

import (
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// TestGone lets a member die permanently while another one joins, in runs without other trouble.
// Most runs have two replicas. There, the death of a joining member must not keep others from
// serving their keys.
func TestGone(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	died, runs := 0, testenv.Size(30, 150)
	for seed := uint64(1); seed <= uint64(runs); seed++ {
		o, err := Draw(seed).Without("all")
		if err != nil {
			t.Fatal(err)
		}
		o.Faults.Gone, o.Faults.Loss, o.Length = true, false, 500*time.Millisecond
		o.Cluster.Start = 1 + int(seed%4)
		o.Cluster.Members = o.Cluster.Start + 1
		o.Cluster.Replicas, o.Cluster.Counters, o.Cluster.Acts = 2+int(seed%3)/2, 0, 0
		o.Load.Keys = 8 + int(seed%5)*10
		died += mustPass(t, o).Faults["gone"]
	}
	if died < runs*2/3 {
		t.Errorf("a member died in %d of %d runs", died, runs)
	}
}
