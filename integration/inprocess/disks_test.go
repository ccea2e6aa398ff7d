package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// disks are the disks of a cluster's members. The keys of its maps are the IDs of members.
type disks struct {
	slow sync.Map // a function that is called before each write, with the name of the file
	free sync.Map // see setFree
}

// The size of each disk, and the part of it that the store reserves.
const (
	diskBytes        = 4 << 30
	diskReserveBytes = diskBytes / 4
)

// setFree sets the free bytes of a member's disk. Writes do not change them. The disk counts as
// full below diskReserveBytes, and at 0 all writes fail.
func (d *disks) setFree(member string, bytes uint64) { d.free.Store(member, bytes) }

// use makes a member write to these disks.
func (d *disks) use(_ int, c *chainmail.Config) {
	machine.Of(c).Disk = memberDisk{d, c.NodeID}
}

type memberDisk struct {
	*disks
	member string
}

func (d memberDisk) Write(file string, write func() error) error {
	if slow, ok := d.slow.Load(d.member); ok {
		slow.(func(string))(file)
	}
	if free, _ := d.Space(); free == 0 {
		return syscall.ENOSPC
	}
	return write()
}

func (d memberDisk) Space() (free, capacity uint64) {
	if bytes, ok := d.free.Load(d.member); ok {
		return bytes.(uint64), diskBytes
	}
	return diskBytes, diskBytes
}

// delayWrites returns a function for disks.slow that makes each write take d.
func delayWrites(d time.Duration) func(string) {
	return func(file string) {
		if file != "copies" { // those are delayed in their sync, so that batches can overlap
			time.Sleep(d)
		}
	}
}

// hang blocks all writes of one kind at a member, until the returned function is called. The kind
// is "copies" for the store of copies, or "Raft" for Raft's log.
func (d *disks) hang(n *chainmail.Node, kind string) (goOn func()) {
	end := make(chan struct{})
	d.slow.Store(n.ID(), func(file string) {
		if strings.EqualFold(file, kind) {
			<-end
		}
	})
	return func() { close(end) }
}

// TestDiskHangs makes the disk of one member hang. Heartbeats do not show that, because the member
// still answers them. The others must soon serve all keys, and Raft must keep committing. If the
// disk keeps hanging, the member stops. Otherwise it serves again.
func TestDiskHangs(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, x := range []struct {
		kind          string
		leader, lasts bool
	}{
		{"copies", true, true}, {"copies", false, false}, {"Raft", true, true}, {"Raft", true, false}, {"Raft", false, true},
	} {
		t.Run(fmt.Sprintf("%s,leader=%t,lasts=%t", x.kind, x.leader, x.lasts), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				var d disks
				c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: d.use})
				i := leaderOf(c)
				if !x.leader {
					i = (i + 1) % 3
				}
				n, other := c.Node(i), c.Node((i+1)%3)
				writeAll(t, other, time.Second)
				goOn := d.hang(n, x.kind)
				// Setting limits is the smallest change that makes Raft write.
				set, done := context.WithTimeout(t.Context(), 25*time.Second)
				defer done()
				limits := coordinator.Of(other).Placement().Limits
				limits.Rate++
				began := time.Now()
				if err := coordinator.Of(other).SetLimits(set, limits); err != nil {
					t.Errorf("the log does not go on: %v", err)
				}
				log := time.Since(began)
				if keys := writeAll(t, other, 20*time.Second); log+keys > maxDiskHangPause {
					t.Errorf("the log went on after %s, and all keys took a write %s later", log, keys)
				}
				if x.lasts {
					select {
					case <-n.Done():
					case <-time.After(time.Minute):
						t.Fatal("the member with the disk that hangs goes on")
					}
					if err := n.Err(); err == nil || !strings.Contains(err.Error(), x.kind) {
						t.Errorf("it has failed with %v", err)
					}
					goOn()
					c.Kill(i)
				} else {
					goOn()
				}
				c.Settle()
				writeAll(t, other, time.Second)
			})
		})
	}
}

// TestFailedMemberCloses makes the store of the leader fail. The leader closes itself, although
// nobody reacts to Node.Done. The others serve all keys and elect a new leader.
func TestFailedMemberCloses(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{})
		i := leaderOf(c)
		n, other := c.Node(i), c.Node((i+1)%3)
		writeAll(t, other, time.Second)
		broken := errors.New("the disk is broken")
		member.Of(n).Engine.Fail(broken)
		if took := writeAll(t, other, 10*time.Second); took > 6*time.Second {
			t.Errorf("all keys took a write only after %s", took)
		}
		if err := coordinator.Of(other).SetLimits(t.Context(), membership.Limits{Rate: 1 << 30}); err != nil {
			t.Error(err)
		}
		<-n.Done()
		if !errors.Is(n.Err(), broken) {
			t.Error(n.Err())
		}
		if _, _, err := n.KV().Get(t.Context(), "k1"); !errors.Is(err, rpc.ErrClosed) {
			t.Errorf("a member that has failed answers %v", err)
		}
		c.Kill(i)
		c.Settle()
	})
}

// ignoreErrors is a test that does not fail when a member cannot be closed.
type ignoreErrors struct{ *testing.T }

func (ignoreErrors) Errorf(string, ...any) {}

// TestCloseLeavesBehind closes a member whose disk hangs. Close must return anyway, so that the
// process can end.
func TestCloseLeavesBehind(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var d disks
		c := chainmailtest.New(ignoreErrors{t}, chainmailtest.Options{Durable: true, Members: 1, Config: d.use})
		n := c.Node(0)
		goOn := d.hang(n, "copies")
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		if _, err := n.KV().Put(ctx, "k", nil); err == nil {
			t.Fatal("a write was answered that the disk does not have")
		}
		left := make(chan error, 1)
		began := time.Now()
		go func() { left <- n.Close() }()
		err := <-left
		if took := time.Since(began); err == nil || !strings.Contains(err.Error(), "left behind") || took > 11*time.Second {
			t.Errorf("closed after %s: %v", took, err)
		}
		goOn()
	})
}

// hangs reports whether a member knows that its disk hangs.
func hangs(t *testing.T, n *chainmail.Node) bool {
	return slices.ContainsFunc(n.Admin().Ready(t.Context()), func(c admin.Check) bool { return c.Name == "disk" && !c.OK })
}

// TestSlowDisk makes every write of one member slow. The others must not treat it as failed for
// that, unless the disk becomes slow suddenly.
func TestSlowDisk(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		var d disks
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: d.use})
		n := c.Node(0)
		alarms := func(took, lasts time.Duration) (count int) {
			d.slow.Store(n.ID(), delayWrites(took))
			defer d.slow.Delete(n.ID())
			hung := false
			for i, end := 0, time.Now().Add(lasts); time.Now().Before(end); i++ {
				ctx, done := context.WithTimeout(t.Context(), 100*time.Millisecond)
				c.Node(1).KV().Put(ctx, fmt.Sprint("k", i%stalledKeys), []byte("x")) // the result does not matter
				done()
				time.Sleep(200 * time.Millisecond)
				now := hangs(t, n)
				if now && !hung {
					count++
				}
				hung = now
			}
			return count
		}
		if k := alarms(time.Second, 20*time.Second); k > 0 {
			t.Errorf("a member whose writes take a second was taken for one that hangs, %d times", k)
		}
		if k := alarms(2*time.Second, 20*time.Second); k > 0 {
			t.Errorf("a disk that slowed from 1 s to 2 s for each write was reported as hanging %d times", k)
		}
		time.Sleep(time.Minute)
		if k := alarms(2*time.Second, time.Minute); k > 2 {
			t.Errorf("a member whose writes take two seconds was taken for one that hangs %d times", k)
		}
		c.Settle()
	})
}

// TestDiskWasSlowLongAgo makes two writes of a member slow, with a quiet time after each. A write that
// hangs later must be noticed as soon as on any other disk.
func TestDiskWasSlowLongAgo(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		var d disks
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Config: d.use})
		n := c.Node(0)
		for i := range 3 {
			goOn := d.hang(n, "copies")
			go c.Node(1).KV().Put(t.Context(), fmt.Sprint("k", i), nil)
			time.Sleep(2 * time.Second)
			if !hangs(t, n) {
				t.Errorf("after %d slow writes long ago, a write that hangs is not noticed", i)
			}
			time.Sleep(2 * time.Second)
			goOn()
			time.Sleep(time.Minute)
		}
	})
}

// TestCloseLeaderWhoseLogHangs closes the only voter while it cannot write Raft's log. Close must
// not wait for the entry that says that the member stops.
func TestCloseLeaderWhoseLogHangs(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var d disks
		g := newGroup(t)
		n := g.start("a", "a", func(c *chainmail.Config) { c.BootstrapExpect = 1; d.use(0, c) })
		if err := g.start("b", "b", joinFounders).JoinRing(t.Context()); err != nil {
			t.Fatal(err)
		}
		// Raft never answers a leadership check that is queued behind a hanging write when it shuts down,
		// so its goroutine would outlive the test. An idle cluster makes no such checks.
		time.Sleep(time.Minute)
		goOn := d.hang(n, "Raft")
		closed := make(chan error, 1)
		go func() { closed <- n.Close() }()
		select {
		case <-closed:
		case <-time.After(12 * time.Second):
			t.Error("Close does not return")
		}
		goOn()
		time.Sleep(time.Minute) // what was left behind ends
	})
}
