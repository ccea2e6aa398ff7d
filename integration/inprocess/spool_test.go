package inprocess

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
)

// The points of a bulk copy at which a spoolDisk can stall.
const (
	whileSpooling  = "while it spools"
	whileSealing   = "before it ingests"
	afterIngestion = "after it has ingested"
)

// spoolStall is longer than it takes to find a member down.
const spoolStall = 4 * time.Second

// spoolDisk is a volatileDisk that stalls once, at a point of the first bulk copy with tables.
type spoolDisk struct {
	*volatileDisk
	point     string
	once      sync.Once
	stalled   chan struct{} // closed when the stall begins
	hasLinked atomic.Bool   // Pebble has taken a table
}

func (d *spoolDisk) reach(point string) {
	isFirst := false
	if point == d.point {
		d.once.Do(func() { isFirst = true })
	}
	if isFirst {
		close(d.stalled)
		time.Sleep(spoolStall)
	}
}

func (d *spoolDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.MemFS.Create(name, c)
	if err != nil || !strings.Contains(name, "incoming-") {
		return f, err
	}
	d.reach(whileSpooling)
	return spooledTable{f, d}, nil
}

func (d *spoolDisk) Link(old, name string) error {
	d.hasLinked.Store(true)
	return d.MemFS.Link(old, name)
}

func (d *spoolDisk) Write(_ string, write func() error) error {
	hadLinked := d.hasLinked.Load()
	err := write()
	if !hadLinked && d.hasLinked.Load() {
		d.reach(afterIngestion)
	}
	return err
}

type spooledTable struct {
	vfs.File
	disk *spoolDisk
}

func (f spooledTable) Close() error {
	f.disk.reach(whileSealing)
	return f.File.Close()
}

// Each key has one replica, so the joiner ends up with the only copy of its keys.
func TestFaultDuringBulkCopyLosesNoWrite(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	points := []string{whileSpooling, whileSealing, afterIngestion}
	for _, fault := range []string{"killed", "paused", "without power", "aborted"} {
		for _, point := range points {
			t.Run(fault+" "+point, func(t *testing.T) {
				t.Parallel()
				testenv.VirtualTime(t, func(t *testing.T) { joinWithFault(t, fault, point) })
			})
		}
	}
}

func joinWithFault(t *testing.T, fault, point string) {
	const joiner, largeKeys = 3, 8
	mount := func(files *vfs.MemFS, point string) *spoolDisk {
		return &spoolDisk{volatileDisk: newVolatileDisk(files), point: point, stalled: make(chan struct{})}
	}
	disk := mount(vfs.NewCrashableMem(), point)
	c := chainmailtest.New(t, chainmailtest.Options{Replicas: 1, Config: func(i int, c *chainmail.Config) {
		if i == joiner {
			c.Store = chainmail.StorePebble
			disk.mount(c)
			machine.Of(c).Disk = disk
		}
	}})
	node := c.Node(0)
	large := bytes.Repeat([]byte("x"), 256<<10) // one such value moves its spool to tables
	for k := range largeKeys {
		must(node.KV().Put(t.Context(), fmt.Sprint(k), large))
	}
	checkCounters := countUntilChecked(t, node)
	c.Standby(1)
	add := admin.ChangeRequest{Add: []string{c.Node(joiner).ID()}}
	change := must(node.Coordinator().Submit(t.Context(), add))
	select {
	case <-disk.stalled:
	case <-time.After(time.Minute):
		t.Fatal("got no bulk copy with tables")
	}
	switch fault {
	case "paused":
		c.Pause(joiner)
		time.Sleep(spoolStall / 2)
		c.Resume(joiner)
	case "aborted":
		must(node.Coordinator().Abort(t.Context(), change.ID))
		time.Sleep(spoolStall / 4)
		change = must(node.Coordinator().Submit(t.Context(), add))
	case "without power":
		disk = mount(disk.CrashClone(vfs.CrashCloneCfg{}), "")
		c.Restart(joiner)
	case "killed":
		c.Restart(joiner)
	}
	must(node.Coordinator().Wait(t.Context(), change.ID))
	c.Settle()
	checkCounters()
	for k := range largeKeys {
		if got, _, err := node.KV().Get(t.Context(), fmt.Sprint(k)); !bytes.Equal(got, large) {
			t.Errorf("key %d has %d bytes, %v, want %d", k, len(got), err, len(large))
		}
	}
}

// countUntilChecked increments counters until check is called, which compares them with the answers.
func countUntilChecked(t *testing.T, node *chainmail.Node) (check func()) {
	const counters = 32
	var acknowledged [counters]int64
	var callers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	for k := range counters {
		acknowledged[k] = must(node.Counter().Add(ctx, fmt.Sprint(k), 1))
		callers.Go(func() {
			for syncx.Sleep(ctx, 300*time.Millisecond) {
				n, err := node.Counter().Add(ctx, fmt.Sprint(k), 1)
				if err == nil && n <= acknowledged[k] {
					t.Errorf("counter %d has gone from %d to %d", k, acknowledged[k], n)
				}
				acknowledged[k] = max(acknowledged[k], n)
			}
		})
	}
	return func() {
		stop()
		callers.Wait()
		for k, want := range acknowledged {
			if got, err := node.Counter().Get(t.Context(), fmt.Sprint(k)); got < want {
				t.Errorf("counter %d has %d, %v, want at least %d", k, got, err, want)
			}
		}
	}
}
