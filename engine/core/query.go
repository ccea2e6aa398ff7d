package core

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/engine/protocol"
)

// Stats is a snapshot of the counters and status of a Core.
type Stats struct {
	Version, Revision      uint64
	Registered             bool
	Complete               bool // the member holds every key of its ranges in Base
	Activations            int
	Calls                  int    // unanswered calls from local callers
	Queued                 int    // messages queued for activations, excluding watchers that wait for a change
	QueuedBytes            int    // bytes of the queued messages, including those of watchers
	Orphans                int    // copies that are still to be handed over or dropped, as far as the sweep has found them
	Swept                  bool   // the sweep has scanned the copies since the last change of the placement
	HandingOver            int    // open offers
	CacheBytes             int    // see Limits.CacheBytes
	CacheHits, CacheMisses uint64 // of activations and replication requests
	Wanted                 int    // copies known to be missing here
	Taken                  uint64 // states that were copied from other members
	DroppedAnswers         uint64 // answers to pulls of ranges and to fetches that were no longer awaited
	Expired                uint64 // keys that were deleted without an activation
	Scrubbed               uint64 // copies that were checked for damage
}

// Stats returns a snapshot of the Core's counters and status.
func (c *Core) Stats() Stats {
	s := Stats{
		Activations: len(c.owner.acts), Calls: len(c.callers.calls),
		Queued: c.owner.mailboxes.queued(), QueuedBytes: c.owner.mailboxes.heldBytes,
		Orphans: c.sweep.countOrphans(), Swept: c.sweep.swept, HandingOver: c.handover.offers,
		CacheBytes: c.copies.cache.bytes, CacheHits: c.copies.cache.hits, CacheMisses: c.copies.cache.misses,
		Wanted: c.receiver.step.pendingFetches.len() + c.receiver.refill.pendingFetches.len(),
		Taken:  c.receiver.taken, Scrubbed: c.scrub.checked,
		Expired: c.expiry.deleted, DroppedAnswers: c.receiver.droppedAnswers,
	}
	if c.cluster.placement != nil {
		s.Version = c.cluster.placement.Version
		s.Revision = c.cluster.placement.Revision
		s.Registered = c.cluster.registered()
		s.Complete = s.Registered && c.receiver.complete()
	}
	return s
}

// IsDrained reports whether a member that is on no ring has no activation, and its replicas have
// acknowledged all its copies.
func (s *Stats) IsDrained() bool {
	return s.Swept && s.Orphans == 0 && s.HandingOver == 0 && s.Activations == 0
}

// Add merges o, the Stats of another shard of the same member, into s. Counters are summed,
// Version and Revision take the minimum, and a flag stays true only if it is true in both.
func (s *Stats) Add(o Stats) {
	s.Version = min(s.Version, o.Version)
	s.Revision = min(s.Revision, o.Revision)
	s.Registered = s.Registered && o.Registered
	s.Complete = s.Complete && o.Complete
	s.Swept = s.Swept && o.Swept
	s.Activations += o.Activations
	s.Calls += o.Calls
	s.Queued += o.Queued
	s.QueuedBytes += o.QueuedBytes
	s.Orphans += o.Orphans
	s.HandingOver += o.HandingOver
	s.Wanted += o.Wanted
	s.CacheBytes += o.CacheBytes
	s.Taken += o.Taken
	s.DroppedAnswers += o.DroppedAnswers
	s.Expired += o.Expired
	s.Scrubbed += o.Scrubbed
	s.CacheHits += o.CacheHits
	s.CacheMisses += o.CacheMisses
}

// Busy returns how much work the activations here have in progress: the messages that are queued
// or running, plus the rounds in flight. It adds 1 while the activations are still being checked
// against a new placement, because some may have to end. Watchers that wait for a change are not
// counted.
func (c *Core) Busy() int {
	n := c.owner.mailboxes.queued() + len(c.owner.running) + c.owner.rounds
	if c.owner.order.cursor != nil {
		n++
	}
	return n
}

// Underway returns the number of unanswered calls from local callers. Watchers are excluded,
// because they normally wait for a long time.
func (c *Core) Underway() (n int) {
	for _, p := range c.callers.calls {
		if !protocol.MethodOf(p.Method).IsWatch {
			n++
		}
	}
	return n
}

// Explanation describes where a key is, and what it waits for.
type Explanation struct {
	Version     uint64
	Stage       protocol.Stage
	Owner       string            // "" if no replica on Base is eligible
	Destination string            // the member that will own the key on Next
	Base, Next  []string          // replica sets
	Copy        protocol.CopyMeta // what this member stores, without the pages
	Pages       int
	Stays       bool           // this member is a replica now, or will be one in the running change
	Filled      bool           // this member has filled the key, so it counts in quorums
	Activation  string         // state of the activation: fetching, releasing, preparing or active; "" if there is none
	Epoch       protocol.Epoch // epoch of the activation, zero until it prepares
	Waiting     int            // messages in its mailbox
	Why         string         // what the key waits for, "" for nothing
	IsBlocked   bool           // the key waits for the cluster, and not for its handler or because of its name
}

// Explain returns this member's view of a key, for diagnostics.
func (c *Core) Explain(k protocol.Key) Explanation {
	var e Explanation
	if c.cluster.placement == nil {
		e.Why = "no placement is known yet"
		return e
	}
	s := c.copies.peek(k)
	p := c.cluster.place(s)
	e.Version = c.cluster.placement.Version
	e.Stage = c.cluster.placement.Stage
	e.Owner = p.owner
	e.Base = p.base
	e.Next = p.next
	e.Stays = p.staysHere
	e.Destination = c.cluster.placement.owner(p.next, c.cluster.placement.termsOf(s.token, k.Type))
	e.Copy = protocol.CopyMeta{Promised: c.copies.effective(s), Stamp: s.stamp}
	e.Pages = s.pages.Len()
	e.Filled = c.cluster.registered() && c.receiver.filledKey(s)
	switch {
	case p.owner == "":
		e.Why = c.cluster.noOwnerReason(k, p)
		e.IsBlocked = len(p.base) > 0 // otherwise the caller has pinned the key to a name that is no member
	case s.act != nil:
		e.Activation = s.act.state.String()
		e.Epoch = s.act.epoch
		e.Waiting = len(s.act.mailbox)
		// Report missing answers only after a resend. Otherwise every busy key would seem to lack replicas.
		// tries is 1 from the first attempt of a request until its first resend.
		awaitsReplicas := (!s.act.mayRun() || s.act.round != nil) && s.act.tries != 1
		if awaitsReplicas || s.act.executing != nil {
			e.Why = s.act.waitReason(c.cluster)
		}
		e.IsBlocked = awaitsReplicas && s.act.tries > 1 && s.act.executing == nil
	case p.owner == c.env.cfg.Self && c.cluster.remedy(p.base) != "": // an activation ends when its calls have failed
		e.Why = fmt.Sprintf("too few members of %v are up and complete%s", p.base, c.cluster.remedy(p.base))
		e.IsBlocked = true
	case !e.Filled && p.counts:
		// A member of S gets a missing key by a refill, and a new member of S' by the step's fill.
		f := &c.receiver.step
		if p.inBase {
			f = &c.receiver.refill
		}
		e.Why = "not filled here"
		if from := f.missing(); from != "" {
			e.Why += "; waits for " + from
		}
	}
	return e
}

// FillState reports for which keys this shard has complete data. It returns the zero value if the
// placement does not list this process yet.
func (c *Core) FillState() protocol.FillState {
	if !c.cluster.registered() {
		return protocol.FillState{}
	}
	return protocol.FillState{Version: c.cluster.placement.Version, Holds: c.receiver.complete(),
		Gained: c.receiver.hasFilledStep()}
}

// bytesPerCopy is how many bytes of pages count as one more copy against the work budget of a
// listing or a transfer. Reading that many takes about as long as finding one copy.
const bytesPerCopy = 2 << 10

// Copies lists copies in name order. The work per call is bounded, so it may return fewer than q.Limit
// copies, with Listing.More set.
func (c *Core) Copies(q protocol.CopyQuery) (out protocol.Listing) {
	out.FillState = c.FillState()
	if c.cluster.placement == nil {
		return out
	}
	out.Next = q.After
	out.IsPartial = q.Index == protocol.ByTerm && c.copies.hasUnindexed(q.Type, q.Mark)
	if out.IsPartial {
		// The index may lack matching keys, so this member must not count toward a majority.
		return out
	}
	budget := c.env.memberWalkBudget() / 2
	visit := func(e protocol.Position) bool {
		isPastEnd := q.Before != "" && q.Direction.Compare(e.Key.Name, q.Before) >= 0
		switch {
		case e.Key.Type != q.Type || !strings.HasPrefix(e.Key.Name, q.Prefix) || isPastEnd:
			return false
		case e.Key.Name == q.After:
			// The scan includes its start, but After is exclusive.
			return true
		}
		out.More = len(out.Copies) >= q.Limit || budget < 0
		if out.More {
			return false
		}
		s := c.copies.peek(q.Index.KeyOf(e.Key))
		x := protocol.ListedCopy{Name: e.Key.Name, Stamp: s.stamp, Bytes: s.summary.Bytes}
		if firstWithout(c.cluster.place(s).base, q.Without) == c.env.cfg.Self {
			// One replica sends the pages. The stamps of the others show whether they are current.
			x.Pages = s.pages.All()
		}
		budget -= 1 + s.summary.Bytes/bytesPerCopy
		out.Next = x.Name
		out.Copies = append(out.Copies, x)
		return true
	}
	start := protocol.Position{Key: protocol.Key{Type: q.Type, Name: max(q.Prefix, q.After)}}
	if q.Direction == protocol.Backward {
		c.copies.scanBackward(q.Index, protocol.Position{Key: protocol.Key{Type: q.Type, Name: q.Before}}, start, visit)
	} else {
		c.copies.scan(q.Index, start, 0, func(e *protocol.Entry) bool { return visit(e.Position) })
	}
	return out
}

// firstWithout returns the first member of a set that is not in without, or "".
func firstWithout(set, without []string) string {
	for _, id := range set {
		if !slices.Contains(without, id) {
			return id
		}
	}
	return ""
}

// State returns the stamp and the pages of this member's copy of a key. Both are zero if there is
// none.
func (c *Core) State(k protocol.Key) (protocol.Stamp, []protocol.Page) {
	s := c.copies.peek(k)
	return s.stamp, s.pages.All()
}

// Left describes up to maximum keys that still remain on a leaving member, for diagnostics. It
// lists activations first, with what they are doing. Then it lists copies that the last sweep
// found and whose handover is not finished.
func (c *Core) Left(maximum int) []string {
	var out []string
	for at := c.owner.order.first; at != nil && len(out) < maximum; at = at.next {
		a := at.value
		what := a.state.String()
		switch {
		case a.executing != nil:
			what = "runs " + a.executing.Method
		case a.round != nil:
			what = "commits"
		}
		out = append(out, fmt.Sprintf("%s (%s)", a.slot.id.Hashed(), what))
	}
	for _, k := range c.sweep.sample {
		s := c.copies.peek(k)
		isOnlyStored := s.hasCopy() && s.act == nil // activations are listed above
		if len(out) < maximum && isOnlyStored && !c.cluster.place(s).staysHere {
			out = append(out, fmt.Sprintf("%s (not taken by all of %v)", s.id.Hashed(), c.cluster.place(s).base))
		}
	}
	return out
}

// SourceProgress describes the progress of pulling from one source during a fill.
type SourceProgress struct {
	Member   string
	Fraction float64 // fraction of the token space that has been compared with it, 0 to 1
	Done     bool
	Why      string // why the pull is stalled, "" if it is not

	LastError string        // its last failure, even if it has answered since; "" if it never failed
	ErrorAge  time.Duration // how long ago that was
}

// FillProgress describes a fill: how far this member has copied the keys that it needs from other
// members.
type FillProgress struct {
	Active  bool
	Mode    protocol.PullMode
	Started uint64 // placement version at which it started
	Done    bool
	Copied  float64 // fraction of the token space that the bulk copy has done, 0 to 1
	Wanted  int     // states known to be missing
	Keys    int     // states copied so far
	Bytes   int     // bytes of those states
	// Copying and Comparing are the times since these phases began.
	Copying, Comparing time.Duration
	Sources            []SourceProgress
}

// Progress returns the progress of the fill for the active step and of the refill.
func (c *Core) Progress() (step, refill FillProgress) {
	return c.receiver.progress(&c.receiver.step), c.receiver.progress(&c.receiver.refill)
}

func (r *receiver) progress(f *session) FillProgress {
	p := FillProgress{Active: f.on, Mode: f.mode, Started: f.started, Done: f.done, Copied: f.bulk.fraction()}
	p.Wanted = f.pendingFetches.len()
	p.Keys = f.bulk.progress.keys
	p.Bytes = f.bulk.progress.bytes
	p.Copying = time.Duration(r.env.now - f.bulk.progress.began)
	if f.comparesSince != 0 {
		p.Comparing = time.Duration(r.env.now - f.comparesSince)
	}
	isPaused := f.on && r.isPaused(f, r.phaseOf(f))
	holdsMissing := map[string]bool{} // the sources of ranges that the bulk copy still lacks
	for i := range f.bulk.missing {
		for _, id := range f.bulk.missing[i].from {
			holdsMissing[id] = true
		}
	}
	for _, id := range sortedKeys(f.sources) {
		src := f.sources[id]
		s := SourceProgress{Member: id, Fraction: float64(src.from.At) / float64(lastToken), Why: src.why, LastError: src.lastError}
		mustCompare := f.mode != protocol.PullCopy && src.isNeeded
		hasWork := holdsMissing[id] || mustCompare
		s.Done = src.done || !hasWork
		if src.done {
			s.Fraction = 1
		}
		if !s.Done && isPaused {
			s.Why = "member " + r.env.cfg.Self + " has too little memory or disk space left for more copies"
		}
		if s.LastError != "" {
			s.ErrorAge = time.Duration(r.env.now - src.failedAt)
		}
		p.Sources = append(p.Sources, s)
	}
	return p
}

// TimeLeft estimates how long the current phase of a fill will still take: the bulk copy, or the
// comparison of range digests after it. It returns 0 if that is unknown. Use it on a result of
// JoinProgress, because the shards of a member advance unevenly.
func (p FillProgress) TimeLeft() time.Duration {
	extrapolate := func(elapsed time.Duration, fraction float64) time.Duration {
		if fraction <= 0 {
			return 0
		}
		return time.Duration(min(float64(elapsed)*(1-fraction)/fraction, float64(protocol.MaxWait)))
	}
	left := extrapolate(p.Copying, p.Copied)
	var sources, compared float64 // the sources take turns, so their fractions add up
	for _, s := range p.Sources {
		if s.Done {
			s.Fraction = 1
		}
		if s.Why == "" {
			sources++
			compared += s.Fraction
		}
	}
	if !p.Done && sources > 0 {
		left = max(left, extrapolate(p.Comparing, compared/sources))
	}
	return left
}

// JoinProgress merges the progress of a member's shards into one FillProgress. Shards without an
// active fill are ignored.
func JoinProgress(shards []FillProgress) FillProgress {
	out := FillProgress{Done: true}
	sources := map[string]*SourceProgress{}
	n := 0.0 // shards with an active fill
	for _, p := range shards {
		if !p.Active {
			continue
		}
		n++
		out.Active = true
		out.Mode = p.Mode
		out.Started = p.Started
		out.Done = out.Done && p.Done
		out.Wanted += p.Wanted
		out.Keys += p.Keys
		out.Bytes += p.Bytes
		out.Copied += (p.Copied - out.Copied) / n // running mean
		out.Copying = max(out.Copying, p.Copying)
		out.Comparing = max(out.Comparing, p.Comparing)
		for _, s := range p.Sources {
			x := sources[s.Member]
			if x == nil {
				x = &SourceProgress{Member: s.Member, Done: true}
				sources[s.Member] = x
			}
			x.Fraction += s.Fraction
			x.Done = x.Done && s.Done
			x.Why = cmp.Or(x.Why, s.Why)
			isLatestError := s.LastError != "" && (x.LastError == "" || s.ErrorAge < x.ErrorAge)
			if isLatestError {
				x.LastError = s.LastError
				x.ErrorAge = s.ErrorAge
			}
		}
	}
	for _, id := range sortedKeys(sources) {
		sources[id].Fraction /= n
		out.Sources = append(out.Sources, *sources[id])
	}
	return out
}
