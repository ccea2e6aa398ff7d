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
	"chainmail/rpc"
)

// healIn is how long a cluster may take to heal by itself after the last fault. It includes the
// time after which a dead member is removed.
const healIn = 8 * time.Minute

// settle waits until the cluster has healed.
func (w *world) settle() bool {
	var err error
	for end := time.Now().Add(healIn); time.Now().Before(end); time.Sleep(time.Second) {
		if err = w.healed(); err == nil {
			return true
		}
	}
	w.found.add("heal", "%s after the last fault the cluster has not healed: %v", healIn, err)
	return false
}

// healed returns what is still wrong, or nil. Every member that should be on the ring must be
// there, and members that are gone must not.
func (w *world) healed() error {
	if err := w.calm(); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	may := map[string]bool{}
	for _, m := range w.members {
		if m.ringed || m.missingType {
			may[m.id] = true
		}
	}
	p := coordinator.Of(w.members[0].node).Placement()
	for _, m := range w.members {
		if m.up && coordinator.Of(m.node).Placement().Revision > p.Revision {
			p = coordinator.Of(m.node).Placement()
		}
	}
	for _, m := range p.Base {
		if !may[m.ID] {
			return errors.New("the ring still has " + m.ID + ", which is gone")
		}
	}
	return nil
}

// localAge is longer than a local read may lag behind the writes.
const localAge = 3 * time.Second

// readAll reads every key once more, and checks all earlier answers against the result.
func (w *world) readAll() {
	all := w.running()
	for _, r := range w.values {
		for _, m := range all {
			ctx, done := context.WithTimeout(context.Background(), time.Minute)
			floor := r.begin(nil)
			_, local, e := m.node.KV().Get(ctx, r.key, rpc.ReadLocal())
			value, stamp, err := m.node.KV().Get(ctx, r.key)
			done()
			if bad := r.read(floor, value, stamp, err); bad != nil {
				w.found.add("value", "in the end: %v", bad)
			}
			if err == nil && (e != nil || local != stamp) {
				w.found.add("local", "in the end a local read of kv/%s from %s has stamp %s, a linearizable one %s: %v", r.key, m.id, local, stamp, e)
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
		for _, key := range w.book.keys() {
			if w.lost(key) {
				continue
			}
			ctx, done := context.WithTimeout(context.Background(), time.Minute)
			runs, err := w.types.runs.Ask(ctx, m.node, key, actor.None{})
			done()
			if err != nil {
				w.found.add("end", "%s/%s cannot be read from %s in the end: %v", ledgerType, key, m.id, err)
				continue
			}
			for _, bad := range w.book.check(key, runs) {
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

// forRaft is how many goroutines a member has for one Raft connection from another member. The
// leader may keep a second connection to each founder, which is not a leak.
const forRaft = 3

// maxRaftGoroutines returns the largest number of goroutines that the members may have for Raft. Each
// founder may have led, and then keeps two connections to each other founder.
func (s *Script) maxRaftGoroutines() int { return 2 * forRaft * s.Founders * (s.Founders - 1) }

// addAndRemoveMembers adds members and removes them again. They must leave nothing behind.
func (w *world) addAndRemoveMembers() {
	count := func() int { time.Sleep(5 * time.Minute); return runtime.NumGoroutine() }
	var before int
	for k := range w.script.Visitors {
		i := w.add(false)
		w.enter(i)
		w.shutDown(i, true)
		w.leaveAlone(i)
		if k == 0 {
			before = count() // the first guest may have changed which members vote
		}
	}
	if w.script.Visitors < 2 {
		return
	}
	if more := count() - before; more >= max(w.script.Visitors-1, forRaft*(len(w.running())-1)+1) {
		w.found.add("goroutines", "%d members came and went, and left %d goroutines behind, %d in all", w.script.Visitors-1, more, before+more)
	}
}

// size is what a cluster keeps in its log, its placement and its memory.
type size struct {
	logged     uint64 // entries
	placed     int    // bytes of the placement
	copies     int
	goroutines int
	heap       int // bytes
}

// litter is how many keys world.litter writes and deletes. It also reads as many keys that do not
// exist.
const litter = 50

func (w *world) litter() {
	for i := range litter {
		n := w.newest()
		ctx, done := context.WithTimeout(context.Background(), 10*time.Second)
		n.KV().Put(ctx, fmt.Sprint("deleted", i), []byte("x"))
		n.KV().Delete(ctx, fmt.Sprint("deleted", i))
		n.KV().Get(ctx, fmt.Sprint("read", i))
		done()
	}
}

func (w *world) size() (s size) {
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
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // again, because pools keep their contents for one collection
	runtime.ReadMemStats(&m)
	s.logged, s.placed, s.goroutines, s.heap = coordinator.Of(n).Status().LastIndex, len(placed), runtime.NumGoroutine(), int(m.HeapAlloc)
	return s
}

const (
	// heapNoise is the size of a buffer for the largest message, which a connection may keep. A
	// slower leak shows only in runs that rest for days.
	heapNoise   = chainmail.MaxMessage
	placedNoise = 1 << 10 // bytes: numbers get longer, and the log may note a change
)

// rest leaves the cluster almost idle for a time, and then lets guests come and go. Nothing may
// grow.
func (w *world) rest() {
	before := w.size()
	for left := w.script.Rest; left > 0; left -= time.Hour {
		w.litter()
		time.Sleep(min(left, time.Hour))
	}
	after := w.size()
	w.log.Info("rest", "before", fmt.Sprintf("%+v", before), "after", fmt.Sprintf("%+v", after))
	if more := after.heap - before.heap; more > heapNoise {
		w.found.add("heap", "the heap of a quiet cluster grew by %d KiB in %s, to %d KiB", more>>10, w.script.Rest, after.heap>>10)
	}
	if more := after.goroutines - before.goroutines; more > litter+w.script.maxRaftGoroutines() {
		w.found.add("goroutines", "a quiet cluster has %d goroutines more after %s, %d in all", more, w.script.Rest, after.goroutines)
	}
	if more := after.placed - before.placed; more > placedNoise {
		w.found.add("placement", "the placement of a quiet cluster grew by %d bytes in %s, to %d", more, w.script.Rest, after.placed)
	}
	if more := after.copies - before.copies; w.script.Rest >= time.Hour && more > litter/10 {
		w.found.add("copies", "%d keys were deleted and %d were only read; %s later there are %d copies more than before", litter, litter, w.script.Rest, more)
	}
	w.addAndRemoveMembers()
	if n := after.logged - before.logged; n > uint64(5+w.script.Rest/time.Minute) {
		w.found.add("log", "the log of a quiet cluster grew by %d entries in %s", n, w.script.Rest)
	}
}
