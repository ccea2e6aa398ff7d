package pebble

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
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

// Random writes before an import leave a bottom table that is as wide as its span.
func TestStaircaseOnWideTableRewritesLittle(t *testing.T) {
	const records, valueBytes, step = 1000, 1000, 10
	o := &pebble.Options{FS: vfs.NewMem(), DisableAutomaticCompactions: true, LBaseMaxBytes: 64 << 10}
	for level := range o.TargetFileSizes {
		o.TargetFileSizes[level] = 32 << 10
	}
	db, err := pebble.Open("", o)
	check(t, err)
	defer db.Close()
	random := rand.NewChaCha8([32]byte{})
	flush := func(names ...int) {
		value := make([]byte, valueBytes)
		for _, name := range names {
			random.Read(value)
			check(t, db.Set(binary.BigEndian.AppendUint64(nil, uint64(name)), value, pebble.NoSync))
		}
		check(t, db.Flush())
	}
	flush(rand.New(random).Perm(records)...)
	check(t, db.Compact(t.Context(), []byte{0}, []byte{1}, false))
	before := db.Metrics().Total().TableBytesCompacted
	flush(0, records-1)
	for i := 1; i < minStaircaseSublevels; i++ {
		flush(i*step, (i+1)*step)
	}
	new(flattener).compact(t.Context(), db)
	m := db.Metrics()
	if got := m.Total().TableBytesCompacted - before; m.Levels[0].Sublevels > 0 || got > records*valueBytes/4 {
		t.Errorf("got %d sublevels after compacting %d bytes, want none after at most a quarter of %d",
			m.Levels[0].Sublevels, got, records*valueBytes)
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
