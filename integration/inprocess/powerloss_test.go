package inprocess

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
)

// volatileDisk keeps the copies in memory, and can lose what is not synced. Each sync of the WAL takes time.
type volatileDisk struct {
	*vfs.MemFS
	isSyncing  atomic.Bool   // the committer waits for a batch
	overlaps   chan struct{} // a receiver learns that the next batch has been applied meanwhile
	failsSyncs atomic.Bool
}

func newVolatileDisk(files *vfs.MemFS) *volatileDisk {
	return &volatileDisk{MemFS: files, overlaps: make(chan struct{})}
}

// mount lets a member use the disk. Its data directory is durable, as it is on the real disk.
func (d *volatileDisk) mount(c *chainmail.Config) {
	machine.Of(c).Disk = d
	must(0, d.MkdirAll(c.DataDir, 0o700))
	for dir := c.DataDir; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		parent := must(d.OpenDir(filepath.Dir(dir)))
		must(0, errors.Join(parent.Sync(), parent.Close()))
	}
}

func (d *volatileDisk) Space() (free, capacity uint64) { return diskBytes, diskBytes }

func (d *volatileDisk) Write(file string, write func() error) error {
	if file == "sync" {
		d.isSyncing.Store(true)
		defer d.isSyncing.Store(false)
	}
	err := write()
	if file == "copies" && d.isSyncing.Load() {
		select {
		case d.overlaps <- struct{}{}:
		default:
		}
	}
	return err
}

func (d *volatileDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.MemFS.Create(name, c)
	if err == nil && filepath.Ext(name) == ".log" {
		f = slowWAL{f, d}
	}
	return f, err
}

type slowWAL struct {
	vfs.File
	disk *volatileDisk
}

func (f slowWAL) SyncData() error {
	time.Sleep(10 * time.Millisecond) // in virtual time
	if f.disk.failsSyncs.Load() {
		return syscall.EIO
	}
	return f.File.SyncData()
}

// The committer applies a large batch while the previous one is synced. The only member loses power
// at that moment, or after that sync has failed.
func TestFaultDuringOverlappingBatchesLosesNoWrite(t *testing.T) {
	testenv.SkipIfShort(t)
	const keys = 400 // enough for two batches that overlap
	testenv.VirtualTime(t, func(t *testing.T) {
		disk := newVolatileDisk(vfs.NewCrashableMem())
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Durable: true,
			Config: func(_ int, c *chainmail.Config) { disk.mount(c) }})
		for _, fault := range []string{"power loss", "failed sync", "power loss"} {
			node := c.Node(0)
			var acknowledged [keys]int64
			var isOff atomic.Bool
			var callers sync.WaitGroup
			for k := range keys {
				callers.Go(func() {
					for {
						time.Sleep(time.Duration(k) * 20 * time.Microsecond)
						n, err := node.Counter().Add(t.Context(), fmt.Sprint(k), 1)
						if err != nil || isOff.Load() {
							return
						}
						acknowledged[k] = n
					}
				})
			}
			for range 5 {
				select {
				case <-disk.overlaps:
				case <-time.After(time.Second):
					t.Error("got no batches that overlap")
				}
			}
			if fault == "failed sync" {
				disk.failsSyncs.Store(true)
				<-node.Done()
			}
			time.Sleep(time.Microsecond) // for any answer that comes too early
			isOff.Store(true)
			disk = newVolatileDisk(disk.CrashClone(vfs.CrashCloneCfg{}))
			c.Kill(0)
			callers.Wait()
			c.Restart(0)
			c.Settle()
			for k, want := range acknowledged {
				callers.Go(func() {
					if got, err := c.Node(0).Counter().Get(t.Context(), fmt.Sprint(k)); got < want {
						t.Errorf("after a %s: key %d has %d, %v, want at least %d", fault, k, got, err, want)
					}
				})
			}
			callers.Wait()
		}
	})
}
