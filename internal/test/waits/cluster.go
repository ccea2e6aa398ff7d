package waits

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail"
	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/slowfs"
)

// latency is the one-way delay of all links.
const latency = 250 * time.Microsecond

// linkBytesPerSecond is 10 Gbit/s. So large states take time, and transfers compete with calls.
const linkBytesPerSecond = 10e9 / 8

// newCluster returns a cluster that has all keys on its disks, and none in memory.
func newCluster(t chainmailtest.TB, s Setting, members int) *chainmailtest.Cluster {
	files := map[int]vfs.FS{}
	c := chainmailtest.New(t, chainmailtest.Options{Members: members, Replicas: s.Replicas, Durable: true, Latency: latency,
		Config: func(i int, cfg *chainmail.Config) {
			if files[i] == nil {
				files[i] = vfs.NewMem()
				if err := files[i].MkdirAll(cfg.DataDir, 0o700); err != nil {
					t.Fatalf("%v", err)
				}
			}
			machine.Of(cfg).Disk = disk{&slowfs.FS{FS: files[i]}, s.Sync}
			machine.Of(cfg).RaftCommitTimeout = 0 // as in production
		}})
	value := make([]byte, s.ValueBytes)
	writers := s.ColdKeys / 30
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for k := w; k < hotKeys+s.ColdKeys; k += writers {
				if _, err := kv.New(c).Put(t.Context(), key(k), value); err != nil {
					t.Errorf("fill the cluster: %v", err)
				}
			}
		})
	}
	wg.Wait()
	all := make([]int, members)
	for i := range all {
		all[i] = i
	}
	c.Restart(all...)
	c.Settle()
	time.Sleep(6 * time.Second) // until no key has a former owner
	c.Limit(linkBytesPerSecond)
	return c
}

// disk is a machine.Disk in memory, on which each sync of Raft and of Pebble takes the same time.
type disk struct {
	*slowfs.FS
	sync time.Duration
}

func (disk) Space() (free, capacity uint64) { return 1 << 40, 1 << 40 }

func (d disk) Write(file string, write func() error) error {
	switch file {
	case "raft":
		time.Sleep(d.sync)
	case "sync": // the store is open
		d.SetDelay(d.sync)
	}
	return write()
}
