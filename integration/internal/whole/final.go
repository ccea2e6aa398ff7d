package whole

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/kinds"
	internalmember "chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// healTimeout is how long a cluster may take to heal by itself after the last fault. It includes the
// time after which a dead member is removed.
const healTimeout = 8 * time.Minute

// settle waits until the cluster has healed.
func (w *world) settle() bool {
	var err error
	for end := time.Now().Add(healTimeout); time.Now().Before(end); time.Sleep(time.Second) {
		if err = w.checkHealed(); err == nil {
			return true
		}
	}
	w.found.add("heal", "%s after the last fault the cluster has not healed: %v; %s",
		healTimeout, err, w.placement().HeldBack)
	return false
}

// maxLocalReadAge is longer than a local read may lag behind the writes.
const maxLocalReadAge = 3 * time.Second

// readAll reads every key once more, and checks all earlier answers against the result.
func (w *world) readAll() {
	all := w.running()
	time.Sleep(maxLocalReadAge)
	for _, r := range w.registers {
		for _, m := range all {
			ctx, done := context.WithTimeout(context.Background(), time.Minute)
			floor := r.begin(nil)
			sent := w.limitModel.begin(m.node, 0, kinds.KV+"/"+r.key)
			_, local, e := m.node.KV().Get(ctx, r.key, rpc.ReadLocal())
			value, stamp, err := m.node.KV().Get(ctx, r.key)
			done()
			w.limitModel.end(sent, time.Now(), err)
			// Tells, and calls whose Cancel was lost, stay queued if they wait for a dead member.
			if errors.Is(errors.Join(e, err), rpc.ErrOverloaded) && w.limitModel.isQueueFull(sent) {
				continue
			}
			if bad := r.read(floor, value, stamp, err); bad != nil {
				w.found.add("value", "in the end: %v", bad)
			}
			if err == nil && (e != nil || local != stamp) {
				w.found.add("local", "in the end a local read of kv/%s from %s has stamp %s, a linearizable one %s: %v",
					r.key, m.id, local, stamp, e)
			}
			if err != nil && !answered(err) {
				w.found.add("end", "kv/%s cannot be read from %s in the end: %v", r.key, m.id, err)
			}
		}
		if err := r.check(); err != nil {
			w.found.add("stamps", "%v", err)
		}
	}
	for _, m := range all {
		if m.missingType {
			continue
		}
		for _, key := range w.ledgerModel.keys() {
			if w.isLedgerLost(key) {
				continue
			}
			ctx, done := context.WithTimeout(context.Background(), time.Minute)
			runs, err := w.types.runs.Ask(ctx, m.node, key, actor.None{})
			// Outcomes may still be moving to their records, and those messages count against a low limit.
			for errors.Is(err, rpc.ErrOverloaded) && w.limitModel.isUnpredictable() && syncx.Sleep(ctx, time.Second) {
				runs, err = w.types.runs.Ask(ctx, m.node, key, actor.None{})
			}
			done()
			if err != nil {
				w.found.add("end", "%s/%s cannot be read from %s in the end: %v", ledgerType, key, m.id, err)
				continue
			}
			for _, bad := range w.ledgerModel.check(key, runs) {
				if errors.Is(bad, errClass) {
					w.found.add("class", "%v", bad)
				} else {
					w.found.add("effects", "%v", bad)
				}
			}
		}
		break
	}
}

// goroutinesPerRaftConn is how many goroutines a member has for one Raft connection from another member. The
// leader may keep a second connection to each founder, which is not a leak.
const goroutinesPerRaftConn = 3

// maxRaftGoroutines returns the largest number of goroutines that n members may have for Raft. Each
// of them may have led, and then keeps two connections to each other one.
func maxRaftGoroutines(n int) int { return 2 * goroutinesPerRaftConn * n * (n - 1) }

// addAndRemoveMembers adds members and removes them again. They must leave nothing behind.
func (w *world) addAndRemoveMembers() {
	count := func() int { time.Sleep(5 * time.Minute); return runtime.NumGoroutine() }
	var before int
	for k := range w.script.Visitors {
		i := w.add(false)
		w.joinRing(i)
		w.leave(i, chainmail.Accept(w.script.accepted()...))
		w.shutDown(i)
		w.allowOffRing(i)
		if k == 0 {
			before = count() // the first of them may have changed which members vote
		}
	}
	if w.script.Visitors < 2 {
		return
	}
	if more := count() - before; more >= max(w.script.Visitors-1, goroutinesPerRaftConn*(len(w.running())-1)+1) {
		w.found.add("goroutines", "%d members came and went, and left %d goroutines behind, %d in all",
			w.script.Visitors-1, more, before+more)
	}
}

// usage is the size of a cluster's Raft log, placement and memory.
type usage struct {
	memTableBytes  int
	logEntries     uint64 // entries
	placementBytes int    // bytes of the placement
	copies         int
	goroutines     int
	heap           int // bytes
}

// garbageKeys is how many keys writeGarbage writes and deletes. It also reads as many keys that do
// not exist.
const garbageKeys = 50

func (w *world) writeGarbage() {
	for i := range garbageKeys {
		n := w.newest()
		ctx, done := context.WithTimeout(context.Background(), 10*time.Second)
		n.KV().Put(ctx, fmt.Sprint("deleted", i), []byte("x"))
		n.KV().Delete(ctx, fmt.Sprint("deleted", i))
		n.KV().Get(ctx, fmt.Sprint("read", i))
		done()
	}
}

// checkIngested fails a run that is meant to cover the ingestion of tables, and no longer does.
func (w *world) checkIngested() {
	ingestions := uint64(0)
	for _, m := range w.running() {
		ingestions += internalmember.Of(m.node).Store.Usage().Ingestions
	}
	if w.script.MustIngest && ingestions == 0 {
		w.found.add("coverage", "no running member has ingested a bulk copy; choose another seed for that")
	}
}

func (w *world) measureUsage() (s usage) {
	n := w.newest()
	if n == nil {
		return s
	}
	p := coordinator.Of(n).Placement()
	placed, err := membership.Snapshot(p)
	if err != nil {
		w.found.add("placement", "the placement cannot be written: %v", err)
	}
	for _, m := range n.Admin().Members(context.Background()) {
		s.copies += m.Copies
	}
	for _, m := range w.running() {
		s.memTableBytes += int(internalmember.Of(m.node).Store.Usage().MemTableBytes)
	}
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // again, because pools keep their contents for one collection
	runtime.ReadMemStats(&m)
	s.logEntries = coordinator.Of(n).Status().LastIndex
	s.placementBytes = len(placed)
	s.goroutines = runtime.NumGoroutine()
	s.heap = int(m.HeapAlloc)
	return s
}

const (
	// heapNoise is the size of a buffer for the largest message, which a connection may keep. A
	// slower leak shows only in runs that are idle for days.
	heapNoise      = chainmail.MaxMessage
	placementNoise = 1 << 10 // bytes: numbers get longer, and the log may note a change
)

// purgeTimeout is how long after its last erasure a small store may still purge its files.
const purgeTimeout = 3 * time.Minute

// rest leaves the cluster almost idle for Script.Rest.
func (w *world) rest() (before, after usage) {
	before = w.measureUsage()
	for left := w.script.Rest; left > 0; left -= time.Hour {
		w.writeGarbage()
		time.Sleep(min(left, time.Hour))
	}
	after = w.measureUsage()
	w.log.Info("rest", "before", fmt.Sprintf("%+v", before), "after", fmt.Sprintf("%+v", after))
	return before, after
}

func heapGrowth(before, after usage) int {
	memTableGrowth := max(after.memTableBytes-before.memTableBytes, 0) // they double up to a fixed size
	return after.heap - before.heap - memTableGrowth
}

// checkIdle lets the cluster rest, and then adds and removes members. Nothing may grow.
func (w *world) checkIdle() {
	before, after := w.rest()
	if heapGrowth(before, after) > heapNoise { // a store may have been purging, whereas a leak shows again
		time.Sleep(purgeTimeout)
		if more := heapGrowth(w.rest()); more > heapNoise {
			w.found.add("heap", "the heap of a quiet cluster grew again, by %d KiB in %s, from %d KiB",
				more>>10, w.script.Rest, after.heap>>10)
		}
	}
	if more := after.goroutines - before.goroutines; more > garbageKeys+maxRaftGoroutines(len(w.running())) {
		w.found.add("goroutines", "a quiet cluster has %d goroutines more after %s, %d in all", more, w.script.Rest, after.goroutines)
	}
	if more := after.placementBytes - before.placementBytes; more > placementNoise {
		w.found.add("placement", "the placement of a quiet cluster grew by %d bytes in %s, to %d",
			more, w.script.Rest, after.placementBytes)
	}
	// Under low limits, outcomes may still be waiting to move, and each record is a copy.
	countsCopies := w.script.Rest >= time.Hour && !w.limitModel.isUnpredictable()
	if more := after.copies - before.copies; countsCopies && more > garbageKeys/10 {
		w.found.add("copies", "%d keys were deleted and %d were only read; %s later there are %d copies more than before",
			garbageKeys, garbageKeys, w.script.Rest, more)
	}
	w.addAndRemoveMembers()
	if n := after.logEntries - before.logEntries; n > uint64(5+w.script.Rest/time.Minute) {
		w.found.add("log", "the log of a quiet cluster grew by %d entries in %s", n, w.script.Rest)
	}
}
