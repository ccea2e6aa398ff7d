package core

import "time"

const (
	// maxWalkPerTick is the maximum number of elements (copies, activations or queue entries) that
	// one scan visits per tick. Each takes up to a microsecond, during which callers wait.
	maxWalkPerTick = 512
	sweepEvery     = 5 * time.Second
	offerEntries   = 128
	offerBytes     = 256 << 10
	offerAgain     = 500 * ms
	offersOpen     = 1024 // maximum number of concurrent handovers on a member
	purgeAfter     = MaxRetryAge + 3*time.Second
)

// sweep scans all copies after each placement change that may create work, and periodically in
// between. It starts the activations of keys that are marked active. It hands over and drops
// copies that no longer belong on this member (orphans). It repairs copies that other members may
// have missed. The scan mostly just queues the work, and each queued item is checked again when it
// is dequeued.
type sweep struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
	handover *handover
	owner    *owner
	replica  *replica

	cursor
	again   Time
	orphans int          // orphans found so far in the current scan
	left    int          // orphans found in the last complete scan
	toStart queue[*slot] // copies whose activations have to run here
	toOffer queue[*slot] // copies to offer to other members
	some    []*slot      // a sample of the orphans, for Core.Left
	drained bool         // it starts no more activations, see Drain
}

// restart discards the queued work and starts the scan from the beginning.
func (w *sweep) restart() {
	w.cursor, w.again, w.orphans, w.some = cursor{}, 0, 0, nil
	w.toStart.clear()
	w.toOffer.clear()
	w.handover.remind()
}

// tick does a bounded part of the scan and of the queued work. busy is Tick.Busy.
func (w *sweep) tick(busy bool) {
	if !w.cluster.registered() {
		return
	}
	delay := busy && !w.urgent()
	if w.over() {
		if w.again == 0 {
			w.left, w.again = w.orphans, w.env.now.Add(w.env.cfg.SweepEvery)
		}
		if w.toOffer.len() == 0 {
			w.handover.done()
			if w.toStart.len() == 0 && (w.env.now >= w.again || w.left > 0 && w.copies.slots.offers == 0) {
				w.restart()
			}
		} else if delay && w.toStart.len() == 0 && w.env.now >= w.again {
			w.restart() // active keys must not wait for postponed offers; the next scan finds those again
		}
	}
	for seen := 0; seen < w.env.cfg.Sizes.Walk*skipsPerVisit; {
		x, ok := w.take(&w.copies.slots, w.warm)
		if !ok {
			break
		}
		if seen += w.cluster.placeCost(); !w.passed(w.cluster.placeOf(x)) && x.indexed {
			seen += skipsPerVisit
			w.sweepSlot(x.slot)
		}
	}
	w.startNext()
	if !delay {
		w.offerNext()
	}
	w.handover.reoffer()
	w.handover.flush()
}

// urgent reports whether offers must be sent even when this member is busy: other members may lack
// copies, this member is low on memory, or it is not on Base and may be leaving.
func (w *sweep) urgent() bool {
	return w.handover.repairing() || w.receiver.saving || !w.cluster.placement.base.Has(w.env.cfg.Self)
}

// warm prefetches into the CPU cache the slots of xs that the scan will not skip.
func (w *sweep) warm(xs []keyed) {
	readLive(w.cluster.choose(make([]keyed, 0, together), xs, func(p *placed) bool { return !w.passed(p) }))
}

// someOrphans is the maximum size of sweep.some, the sample of orphans kept for diagnostics.
const someOrphans = 16

// sweepSlot examines one copy, and does or queues the work that it needs.
func (w *sweep) sweepSlot(s *slot) {
	if !w.cluster.place(s).stays {
		if w.orphans++; len(w.some) < someOrphans {
			w.some = append(w.some, s)
		}
	}
	w.owner.remind(s)
	if w.cluster.place(s).owner == w.env.cfg.Self {
		w.owner.checkHistory(s)
	}
	switch w.due(s) {
	case dueDrop:
		w.copies.drop(s)
	case dueStart:
		w.toStart.push(s)
	case dueHandOver:
		w.toOffer.push(s)
		return
	}
	if w.handover.repairs(s, w.cluster.place(s)) {
		w.toOffer.push(s)
	}
}

// startNext starts the activations queued in toStart, as far as the startLimiter and Limits.Queued
// allow.
func (w *sweep) startNext() {
	w.owner.starts.adapt(w.env.now)
	maxHeld := w.env.cfg.Limits.Queued
	for n := 0; n < w.env.cfg.Sizes.Walk && w.toStart.len() > 0 && w.owner.starts.hasCapacity() && w.env.total.below(maxHeld); n++ {
		if s := w.toStart.pop(); s.indexed && w.due(s) == dueStart {
			w.owner.start(s)
		}
	}
}

// offerNext offers the copies queued in toOffer, until the limit of open offers is reached.
func (w *sweep) offerNext() {
	for n := 0; n < w.env.cfg.Sizes.Walk && w.toOffer.len() > 0 && w.copies.slots.offers < w.env.each(offersOpen); n++ {
		s := w.toOffer.pop()
		if !s.indexed {
			continue
		}
		if w.due(s) == dueHandOver {
			w.handover.startOffer(s)
		} else if p := w.cluster.place(s); w.handover.repairs(s, p) {
			w.handover.startRepair(s, w.handover.missed(s, p))
		}
	}
}

// due is the action that the sweep must take for a copy.
type due uint8

const (
	dueNothing due = iota
	dueDrop
	dueHandOver
	dueStart
)

// passed reports whether the sweep can skip all copies with location p without reading them.
func (w *sweep) passed(p *placed) bool {
	return p.stays && p.owner != w.env.cfg.Self && !w.handover.repairing()
}

func (w *sweep) due(s *slot) due {
	p := w.cluster.place(s)
	switch {
	case !p.stays:
		if s.stamp.IsZero() || w.cluster.placement.pinned(s.id.Type) { // no other member takes over a pinned copy
			return dueDrop
		}
		return dueHandOver
	case p.owner != w.env.cfg.Self || s.act != nil:
		return dueNothing
	}
	// Without a quorum of live replicas the activation could not start. The scan after the next
	// placement change checks the copy again.
	if ps := w.copies.look(s); (isDue(ps) || isActive(ps) && !w.drained) && w.cluster.quorum(p, W, w.cluster.mayAnswer) {
		return dueStart
	}
	return dueNothing
}

// offered handles an Offer of copies that another member hands over or repairs. Like a write, a
// copy is installed only if it is newer than the local one and its epoch is not below the promise.
func (w *sweep) offered(m *Message, b *Offer) {
	ans := &Offered{Seq: b.Seq}
	for _, e := range b.Entries {
		s := w.copies.slot(e.Key)
		a := OfferAnswer{Key: e.Key, Offer: e.Meta.Stamp, Code: w.replica.admit(m, s)}
		if a.Code == CodeOK && s.stamp.Less(e.Meta.Stamp) {
			switch {
			case e.Meta.Stamp.Epoch.Less(w.copies.effective(s)):
				a.Code = CodeRefused
			case !e.Has || !SoundPages(e.Pages):
				a.Code = CodeNeedFull
			default:
				w.copies.install(s, e.Meta.Stamp.Epoch, e.Meta.Stamp, e.Pages)
				if w.due(s) == dueStart {
					w.toStart.push(s)
				}
			}
		}
		a.Stamp = s.stamp
		ans.Answers = append(ans.Answers, a)
		w.copies.slots.release(s)
	}
	w.cluster.send(m.From, ans)
}
