package pebble

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/go-hclog"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/test/testenv"
)

// An import of sorted keys flushes tables of names that each overlap the next one a little. So each has
// a sublevel of its own, although few of them lie above any key.
func TestAlmostSortedKeysKeepLevel0Shallow(t *testing.T) {
	testenv.SkipIfShort(t)
	const flushes, keysPerFlush, jitter = 20, 100, 64
	const copies, names = 0x10, 0x11
	b, err := Open(Config{Dir: t.TempDir(), MemoryBytes: 16 << 20, Logger: hclog.NewNullLogger()})
	check(t, err)
	defer b.Close()
	random := rand.New(rand.NewPCG(1, 1))
	for flush := range flushes {
		var batch store.Batch
		for i := range keysPerFlush * protocol.Shards {
			shard, name := byte(i%protocol.Shards), flush*keysPerFlush+i/protocol.Shards+random.IntN(jitter)
			batch.Ops = append(batch.Ops,
				store.Op{Key: binary.BigEndian.AppendUint64([]byte{copies, shard}, random.Uint64()), Value: make([]byte, 100)},
				store.Op{Key: binary.BigEndian.AppendUint64([]byte{names, shard}, uint64(name)), Value: []byte{}})
		}
		check(t, b.Write(t.Context(), &batch), b.db.Flush())
	}
	testenv.Eventually(t, "level 0 is shallow", func() bool { return b.db.Metrics().Levels[0].Sublevels < minStaircaseSublevels })
	if n := b.db.Metrics().Flush.Count; b.Usage().IsBehind || n > flushes {
		t.Errorf("got %d flushes and a store that is behind: %t, want %d and false", n, b.Usage().IsBehind, flushes)
	}
}

func TestPileOfTablesIsNoStaircase(t *testing.T) {
	for width, want := range map[byte]int{0: 0, 1: 1, 2: 1, 20: 0} {
		tables := make([]pebble.SSTableInfo, 10)
		for i := range tables {
			tables[i].Smallest.UserKey = []byte{byte(i)}
			tables[i].Largest.UserKey = []byte{byte(i) + width}
		}
		if got := len(findStaircases(tables)); got != want {
			t.Errorf("tables that overlap the next %d: got %d staircases, want %d", width, got, want)
		}
	}
}
