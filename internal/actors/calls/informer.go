package calls

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/changes"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/raw"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	// The pause after a listing is resyncInterval, or resyncCost times its duration if that is longer. Periodic
	// listings find the writes that took effect although they were not acknowledged.
	resyncInterval = 30 * time.Second
	resyncCost     = 100
	// The same for the pause before a listing that a gap requires.
	gapResyncInterval = 200 * time.Millisecond
	gapResyncCost     = 2
	// retryInterval is the pause after a poll or a listing has failed.
	retryInterval = time.Second
	// pollInterval is the pause after a poll, so that the next one has a batch.
	pollInterval = 20 * time.Millisecond
	// tombstoneTTL is how long the informer remembers a deleted key. No older state of the key may arrive
	// afterwards. So the time exceeds the sum of those for which a Hub keeps a change, a poll takes, and apply accepts
	// an answer.
	tombstoneTTL = 2 * (2*changes.MaxAge + watchTimeout)
	// seenOverhead estimates the memory of a key in the view, without its name.
	seenOverhead = 128
)

// informer watches all keys with a prefix, like the informer of a Kubernetes client. Periodic
// listings of the keys are its source of truth. Between them, it polls each member for the states
// that it has committed as an owner. One goroutine runs the informer and the consumer. It starts a
// poller for each member, and waits for them.
type informer struct {
	s       Sender
	prefix  protocol.Key
	yield   func(PageEvent, error) bool
	reserve func(bytes int) bool

	view        map[string]seen
	bytes, peak int64 // of view
	pruned      time.Time

	pollers map[string]bool // by member: whether it has answered or failed yet
	answers chan polled

	resync
}

// resync schedules and tracks the full listings of the watched keys, with which an informer
// catches up on changes that its polls have missed.
type resync struct {
	timer     *time.Timer // for the next page
	count     uint32      // listings begun
	isListing bool
	after     string
	took      time.Duration
	notBefore time.Time // the earliest time for a listing after a gap
	hasGap    bool      // there was a gap since the last listing began
	isStale   bool      // the view may lack changes, until a whole listing has run without a gap
	hasSynced bool
}

// seen identifies the last state of a key that a prefix watcher has seen, so that it can skip
// stale and repeated changes.
type seen struct {
	stamp   protocol.Stamp // zero if a listing has found the key missing
	sum     uint64         // of the state; 0 for a tombstone
	listing uint32         // resync.count when the key was last seen
	isOld   bool           // a tombstone that the next prune removes
}

// polled is the result of one long poll of a member for changes of the watched keys.
type polled struct {
	changes.Batch
	member string
	at     time.Time
	isLast bool  // the member no longer owns keys
	err    error // ends the watch
}

var errStopped = errors.New("the consumer has stopped")

// WatchAll yields the states of all keys of a type that begin with prefix, and then their changes,
// as undecoded pages. An event without a key is a progress notification. If reserve is not nil, it
// is asked for the memory that the watcher needs for each key.
func WatchAll(ctx context.Context, s Sender, typ, prefix string, reserve func(bytes int) bool) iter.Seq2[PageEvent, error] {
	return func(yield func(PageEvent, error) bool) {
		w := &informer{s: s, prefix: protocol.Key{Type: typ, Name: prefix}, yield: yield, reserve: reserve,
			view: map[string]seen{}, pruned: time.Now(), pollers: map[string]bool{}, answers: make(chan polled)}
		if err := w.run(ctx); err != errStopped {
			yield(PageEvent{}, err)
		}
	}
}

func (w *informer) run(ctx context.Context) (err error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, stop := context.WithCancel(ctx)
	// This runs before wg.Wait, which would otherwise wait for the pollers for ever.
	defer stop()
	w.timer = time.NewTimer(retryInterval) // the first listing waits that long for the pollers
	defer w.timer.Stop()
	progress := time.NewTicker(watchTimeout)
	defer progress.Stop()
	for err == nil {
		// Members join while the watch runs, and any of them may come to own a watched key.
		placement := w.s.Placement()
		for _, m := range placement.Members {
			if _, isRunning := w.pollers[m.ID]; !isRunning && mayOwn(placement, m.ID) {
				w.pollers[m.ID] = false
				wg.Go(func() { w.poll(ctx, m.ID) })
			}
		}
		select {
		case p := <-w.answers:
			err = w.apply(ctx, &p)
		case <-w.timer.C:
			err = w.listPage(ctx)
		case <-progress.C:
			w.prune()
			// A progress notification would tell the consumer that a stale view is up to date.
			if w.hasSynced && !w.isStale {
				err = w.emit(PageEvent{})
			}
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

func mayOwn(p *membership.Placement, id string) bool { return membership.In(p.Base, id) || p.Keeps(id) }

// poll long-polls one member for changes of the watched keys and sends the results to w.answers,
// until that member no longer owns keys.
func (w *informer) poll(ctx context.Context, id string) {
	var after changes.Cursor
	for wasDown := false; ; {
		placement := w.s.Placement()
		m, _ := placement.Member(id)
		// If the member no longer owns keys, poll it once more. The gap below covers the rest.
		p := polled{member: id, isLast: !mayOwn(placement, id)}
		wait, done := context.WithTimeout(ctx, watchTimeout)
		r, err := w.s.Do(wait, changesCall(w.prefix, id, after))
		done()
		if err == nil {
			p.Batch, err = changes.Parse(r.Body)
		}
		if err != nil && !mayRepeat(err) {
			p.err = err
		}
		// A member that cannot be polled may still commit. Once it is marked down, one more listing is enough.
		p.HasGap = p.HasGap || p.isLast || err != nil && !wasDown
		p.at = time.Now()
		// After an error, this is the zero cursor, so the next answer reports a gap too.
		after = p.Next
		wasDown = err != nil && m.Down
		select {
		case w.answers <- p:
		case <-ctx.Done():
			return
		}
		pause := pollInterval // also without changes, because a poll just before the deadline returns at once
		if err != nil {
			pause = retryInterval
		}
		if p.isLast || !syncx.Sleep(ctx, pause) {
			return
		}
	}
}

// apply yields to the watch's consumer those changes in a poll result that are newer than what it
// has seen.
func (w *informer) apply(ctx context.Context, p *polled) error {
	w.pollers[p.member] = true
	if p.isLast {
		delete(w.pollers, p.member)
	}
	if p.HasGap {
		w.noteGap()
	}
	for _, c := range p.Changes {
		var err error
		switch old, isKnown := w.view[c.Key]; {
		case time.Since(p.at) > changes.MaxAge: // the consumer was slow; see tombstoneTTL
			w.noteGap()
			return nil
		case !old.stamp.Less(c.Stamp):
			// A listing, or the poll of another owner, has already brought this state or a newer one.
		case c.Pages == nil || isKnown && old.stamp.IsZero(): // the change may be older than the delete
			// Only a read can tell the state. A large one is published without its pages.
			err = w.read(ctx, c.Key)
		default:
			err = w.set(c.Key, c.Stamp, c.Pages)
		}
		// A transient error must not end the watch. A listing finds the changes that are skipped.
		if mayRepeat(err) {
			w.noteGap()
			return nil
		} else if err != nil {
			return err
		}
	}
	return p.err
}

// noteGap records that the watcher may have missed changes, and schedules a listing of all watched
// keys to catch up.
func (w *informer) noteGap() {
	w.hasGap = true
	w.isStale = true
	for _, hasReported := range w.pollers {
		if !hasReported && w.count == 0 { // each poller's first answer is a gap; one listing serves all
			return
		}
	}
	if !w.isListing {
		w.timer.Reset(time.Until(w.notBefore))
	}
}

// read fetches the current state of one key, and yields it to the watch's consumer if it has
// changed.
func (w *informer) read(ctx context.Context, key string) error {
	page, err := w.list(ctx, ListQuery{Prefix: key, Limit: 1})
	switch {
	case err != nil:
		return err
	case len(page.Items) > 0 && page.Items[0].Key == key:
		return w.setListed(&page.Items[0])
	}
	return w.set(key, protocol.Stamp{}, nil)
}

func (w *informer) list(ctx context.Context, q ListQuery) (raw.ListPage, error) {
	ctx, done := context.WithTimeout(ctx, watchTimeout)
	defer done()
	q.Type = w.prefix.Type
	return ListPage(ctx, w.s, q)
}

// listPage fetches the next page of a listing of the watched keys, and yields those that have
// changed. After the last page, known keys that the listing lacked are reported as deleted.
func (w *informer) listPage(ctx context.Context) error {
	if !w.isListing {
		w.count++
		w.isListing = true
		// This listing covers the gaps so far. A later gap may concern keys that it has passed.
		w.hasGap = false
		w.after = ""
		w.took = 0
	}
	began := time.Now()
	page, err := w.list(ctx, ListQuery{Prefix: w.prefix.Name, After: w.after, Limit: MaxListItems})
	if mayRepeat(err) {
		w.isStale = true
		w.timer.Reset(retryInterval)
		return nil
	}
	w.took += time.Since(began)
	for i := 0; i < len(page.Items) && err == nil; i++ {
		w.after, err = page.Items[i].Key, w.setListed(&page.Items[i])
	}
	// The next page goes through the timer, so that run can handle polls between the pages.
	if err != nil || page.More {
		w.timer.Reset(0)
		return err
	}
	return w.endListing()
}

func (w *informer) endListing() error {
	for key, s := range w.view {
		// The key is deleted if neither this listing nor a poll during it has seen it. A poll counts
		// because the key may have been created after the listing passed its name.
		if s.sum != 0 && s.listing != w.count {
			if err := w.set(key, protocol.Stamp{}, nil); err != nil {
				return err
			}
		}
	}
	w.isListing = false
	w.isStale = w.hasGap
	w.notBefore = time.Now().Add(max(gapResyncInterval, gapResyncCost*w.took))
	w.timer.Reset(max(resyncInterval, resyncCost*w.took))
	if w.hasGap {
		w.noteGap()
	}
	if w.hasSynced {
		return nil
	}
	w.hasSynced = true
	return w.emit(PageEvent{})
}

// setListed records a state that a listing has returned and yields it if it has changed, even if
// its stamp is older than the known one. It was read after everything in w.view, so it is older
// only if writes were declared lost.
func (w *informer) setListed(x *raw.Item) error {
	stamp, err := kinds.ParseStamp(x.Stamp)
	if err != nil {
		return err
	}
	return w.set(x.Key, stamp, x.Pages)
}

// set records the state of a key, and yields it if it differs from the last one.
func (w *informer) set(key string, stamp protocol.Stamp, pages map[string][]byte) error {
	old, isKnown := w.view[key]
	if !isKnown {
		w.bytes += int64(len(key) + seenOverhead)
	}
	// Reserved memory is not released during the watch, so only growth beyond the peak needs more.
	if w.reserve != nil && w.bytes > w.peak {
		if !w.reserve(int(w.bytes - w.peak)) {
			return &rpc.Error{Class: rpc.ErrRejected, Type: w.prefix.Type, Key: w.prefix.Name + "*", Method: "watch",
				Version: w.s.Placement().Version, Text: fmt.Sprintf("the member has no memory for more than %d of the keys; "+
					"watch a longer prefix, use package client, or raise limits.queued_bytes and limits.memory", len(w.view))}
		}
		w.peak = w.bytes
	}
	now := seen{stamp: stamp, listing: w.count}
	for name, data := range pages {
		now.sum += maphash.Comparable(seed, [2]uint64{maphash.String(seed, name), maphash.Bytes(seed, data)})
	}
	w.view[key] = now
	// Compare the content, because the write-back of a new activation changes only the stamp.
	if now.sum == old.sum {
		return nil
	}
	return w.emit(PageEvent{Key: key, Deleted: len(pages) == 0, State: pages})
}

func (w *informer) emit(e PageEvent) error {
	if !w.yield(e, nil) {
		return errStopped
	}
	return nil
}

// prune removes the tombstones that are older than tombstoneTTL.
func (w *informer) prune() {
	if time.Since(w.pruned) < tombstoneTTL {
		return
	}
	w.pruned = time.Now()
	for key, s := range w.view {
		if s.isOld {
			delete(w.view, key)
			w.bytes -= int64(len(key) + seenOverhead)
		} else if s.sum == 0 {
			// It may be new. Removing it at the next prune keeps it for at least tombstoneTTL.
			s.isOld = true
			w.view[key] = s
		}
	}
}
