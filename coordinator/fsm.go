package coordinator

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
)

// fsm is the raft.FSM. It applies committed entries and publishes each new placement to the
// watchers. A slow watcher never blocks Raft.
type fsm struct {
	p          atomic.Pointer[membership.Placement] // after the last applied entry
	newest     atomic.Pointer[membership.Placement] // p, or a later one that was fetched; set under mu
	term       atomic.Uint64                        // term of the last applied command
	index      atomic.Uint64                        // index of the last applied entry
	supports   admin.Versions                       // cluster versions that this binary supports
	versionErr chan error                           // capacity 1: why this binary is too old; see stopApplying
	isTooOld   atomic.Bool                          // stopApplying was called

	mu       sync.Mutex
	watchers map[*Watcher]struct{}
	recent   []*membership.Placement // newest last; other members may still be at an older one
}

// maxRecentPlacements is how many recent placements a member keeps, to compare them with members
// that have applied fewer or more Raft entries, and to serve PlacementsAfter.
const maxRecentPlacements = 64

func newFSM(supports admin.Versions) *fsm {
	f := &fsm{supports: supports, watchers: map[*Watcher]struct{}{}, versionErr: make(chan error, 1)}
	f.p.Store(&membership.Placement{})
	f.newest.Store(f.p.Load())
	return f
}

// Apply applies one committed entry. It never sees entries that no version can decode, because
// raftstore.SanitizingStore turns them into no-ops.
func (f *fsm) Apply(l *raft.Log) any {
	if f.isTooOld.Load() { // an earlier entry was not applied, so this one would give a wrong result
		return membership.Result{Code: membership.CodeVersion}
	}
	c, err := command.Decode(l.Data)
	if err != nil && !errors.Is(err, membership.ErrVersion) {
		// Other members may have applied this entry, so skipping it could make this one diverge.
		panic(fmt.Sprintf("coordinator: log entry %d of term %d: %v", l.Index, l.Term, err))
	}
	next, r := membership.Apply(*f.p.Load(), c)
	// A command that this binary can read may still raise the cluster version too far for it.
	if err == nil {
		err = membership.Readable(f.supports, next.Cluster())
	}
	if err != nil {
		f.stopApplying(fmt.Errorf("log entry %d: %w", l.Index, err))
		return membership.Result{Code: membership.CodeVersion, Text: err.Error()}
	}
	if r.Code.ChangesPlacement() {
		f.set(&next)
	}
	// After the placement, because appliedAll concludes from these that it is up to date.
	f.index.Store(l.Index)
	f.term.Store(l.Term)
	return r
}

// stopApplying stops this member at an entry or a snapshot that only a newer binary can read. From
// then on, the fsm applies nothing and takes no snapshots. Skipping the entry instead would make
// this member's placement diverge from the others'.
func (f *fsm) stopApplying(err error) {
	if !f.isTooOld.Swap(true) {
		f.versionErr <- err
	}
}

func (f *fsm) set(p *membership.Placement) {
	f.p.Store(p)
	f.mu.Lock()
	defer f.mu.Unlock()
	// Restoring a snapshot may move the revision backwards. Drop the placements that p supersedes.
	isSuperseded := func(o *membership.Placement) bool { return o.Revision >= p.Revision }
	if i := slices.IndexFunc(f.recent, isSuperseded); i >= 0 {
		f.recent = f.recent[:i]
	}
	f.recent = append(f.recent, p)
	if len(f.recent) > maxRecentPlacements {
		f.recent = slices.Delete(f.recent, 0, len(f.recent)-maxRecentPlacements)
	}
	f.publish(p)
}

// setFetched publishes a committed placement that Raft has not delivered yet.
func (f *fsm) setFetched(p *membership.Placement) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.publish(p)
}

// publish makes p the newest placement, unless that is later. It wakes the watchers in any case, because
// some read the applied placements. The caller holds mu.
func (f *fsm) publish(p *membership.Placement) {
	if p.Revision >= f.newest.Load().Revision {
		f.newest.Store(p)
	}
	for w := range f.watchers {
		w.deliver(f.newest.Load())
	}
}

// at returns the placement of a revision. If that revision is not reached yet, it returns the
// newest placement. If it is no longer kept, it returns nil.
func (f *fsm) at(revision uint64) *membership.Placement {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range slices.Backward(f.recent) {
		if p.Revision <= revision {
			if newest := f.recent[len(f.recent)-1]; p.Revision == revision || p == newest {
				return p
			}
			return nil
		}
	}
	return nil
}

// after returns the kept placements with a revision above the given one, oldest first.
func (f *fsm) after(revision uint64) []*membership.Placement {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := slices.IndexFunc(f.recent, func(p *membership.Placement) bool { return p.Revision > revision })
	if i < 0 {
		return nil
	}
	return slices.Clone(f.recent[i:])
}

// StoreConfiguration records the index of a Raft configuration entry as applied. Without this
// method of raft.ConfigurationStore, Raft could not take a snapshot after a configuration change
// until another command is applied.
func (f *fsm) StoreConfiguration(index uint64, _ raft.Configuration) { f.index.Store(index) }

func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	if f.isTooOld.Load() {
		return nil, membership.ErrVersion
	}
	return snapshot{f.p.Load()}, nil
}

func (f *fsm) Restore(r io.ReadCloser) error {
	defer r.Close()
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	p, err := membership.Restore(b)
	if err == nil {
		err = membership.Readable(f.supports, p.Cluster())
	}
	if errors.Is(err, membership.ErrVersion) {
		f.stopApplying(err)
	}
	if f.isTooOld.Load() {
		return membership.ErrVersion // otherwise Raft would fall back to an older snapshot
	}
	if err != nil {
		return err
	}
	f.set(p)
	return nil
}

type snapshot struct{ p *membership.Placement }

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	b, err := membership.Snapshot(s.p)
	if err == nil {
		_, err = sink.Write(b)
	}
	if err != nil {
		sink.Cancel()
		return err
	}
	return sink.Close()
}

func (snapshot) Release() {}

// Watcher delivers the newest placement. A newer one replaces an older one that was not read yet.
// It may deliver the same one again.
type Watcher struct {
	f *fsm
	c chan *membership.Placement // capacity 1
}

// C returns the channel of placements. It delivers them until Close.
func (w *Watcher) C() <-chan *membership.Placement { return w.c }

// Close ends the watch.
func (w *Watcher) Close() {
	w.f.mu.Lock()
	delete(w.f.watchers, w)
	w.f.mu.Unlock()
}

// deliver delivers a placement, replacing an unread one. It never blocks: the caller holds fsm.mu,
// so there is no other sender.
func (w *Watcher) deliver(p *membership.Placement) {
	select {
	case <-w.c:
	default:
	}
	w.c <- p
}

func (f *fsm) watch() *Watcher {
	w := &Watcher{f: f, c: make(chan *membership.Placement, 1)}
	f.mu.Lock()
	f.watchers[w] = struct{}{}
	w.deliver(f.newest.Load())
	f.mu.Unlock()
	return w
}
