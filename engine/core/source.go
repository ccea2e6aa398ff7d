package core

import (
	"slices"

	"chainmail/ring"
)

// source serves Pull and Fetch requests from other members. It keeps no state between requests.
type source struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
}

const (
	// pullBytes and pullEntries limit the size of one response to a Pull, and pullScan limits the
	// number of copies visited for it. This keeps a pull from delaying the member's other messages
	// for long. With millions of copies, the first visit to each one takes up to ten microseconds,
	// mostly in CPU cache misses.
	pullBytes     = 256 << 10
	pullEntries   = 256
	pullScan      = 2048
	skipsPerVisit = 8 // visiting one copy costs as much as skipping this many by their tokens
	// maxResentBytes is the maximum size of a copy whose pages are included in passes after the
	// first. A larger copy is only listed, and the receiver fetches it if needed. The extra round
	// trip is cheap compared with the transfer.
	maxResentBytes = 16 << 10
	// lastToken is the highest token. A scan of the ring runs from 0 to lastToken.
	lastToken = ^ring.Token(0)
)

// bringer selects the one source that sends pages to member to, for the keys with location p in
// the given bucket. The other sources send only metadata (key, stamp and promise). It returns ""
// if no source sends pages. All keys of a bucket and arc have the same bringer, so that one
// response can make the bucket's range digests equal.
func bringer(p *placed, bucket int, to string, mode PullMode) string {
	if mode == PullSwitch && slices.Contains(p.s, to) {
		return "" // the receiver already holds a copy, usually with the same stamp
	}
	n := len(p.up)
	if slices.Contains(p.up, to) {
		n--
	}
	if n == 0 {
		return ""
	}
	i := int(mix(uint64(bucket)) % uint64(n))
	for _, id := range p.up {
		if id == to {
			continue
		}
		if i == 0 {
			return id
		}
		i--
	}
	return ""
}

// gain caches two facts about the keys of one arc in one bucket: whether the receiver needs them
// from this source (needed), and whether this source is their bringer (mine).
type gain struct {
	placed       *placed
	bucket       int
	needed, mine bool
}

// walked reports whether earlier passes of the session covered the keys with location p. Passes in
// the copy stage cover only keys that the receiver gains. Keys that it keeps while their replica
// set shrinks are first requested in the switch stage, so all of them must be sent then, not only
// the changed ones.
func walked(p *placed, to string) bool { return !slices.Contains(p.s, to) }

// pull handles a Pull. It responds with the copies that the receiver must hold, in token order.
func (src *source) pull(m *Message, b *Pull) {
	ans := &Pulled{Session: b.Session, Mode: b.Mode, Seq: b.Seq, From: b.From, To: b.From, One: b.One, Key: b.Key}
	ans.Run, ans.Now = src.env.run, src.copies.slots.seq
	switch ans.Code = src.pullable(m, b); {
	case ans.Code != CodeOK:
		ans.Empty = !src.receiver.refill.any
	case b.One:
		src.pullOne(m.From, b, ans)
	default:
		src.pullRange(m.From, b, ans)
	}
	src.cluster.send(m.From, ans)
}

// pullable returns CodeOK if this member can serve a Pull. It returns CodeStale if the request's
// session does not match the current placement, and CodeReceiving if a range is requested while
// this member is itself still refilling.
func (src *source) pullable(m *Message, b *Pull) Code {
	v := src.cluster.placement.Placement
	var stale bool
	switch b.Mode {
	case PullRefill:
		to, _ := v.Member(m.From)
		stale = !to.Refilling || b.Session != m.FromInc
	case PullCopy:
		stale = v.Stage == Stable || b.Session != v.StepBegan
	case PullSwitch:
		stale = v.Stage != Switch || b.Session != v.StepBegan
	}
	if stale {
		src.cluster.pushPlacement(m.From)
		return CodeStale
	}
	if !b.One && !src.receiver.complete() {
		return CodeReceiving
	}
	return CodeOK
}

func (src *source) pullOne(to string, b *Pull, ans *Pulled) {
	s := src.copies.slots.find(b.Key)
	if s == nil {
		s = src.copies.slot(b.Key)
		defer src.copies.slots.release(s)
	}
	switch {
	case !src.cluster.place(s).inBase:
		ans.Code = CodeMoved
	case !src.receiver.filledKey(s):
		ans.Code = CodeReceiving
	default:
		ans.Entries = src.copies.floors()
		if s.hasCopy() {
			ans.Entries = append(ans.Entries, src.copies.entry(new(pageBuffer), s, true))
		}
	}
	ans.Done = true
}

// giving is the state of the scan that builds the response to one range Pull.
type giving struct {
	env     *env
	cluster *cluster
	copies  *copies

	pull *Pull
	to   string
	ans  *Pulled
	buf  pageBuffer

	since     uint64 // the receiver already has the gained copies last changed at or before this number
	unchanged uint64 // token ranges with no change after this sequence number are skipped

	bytes, seen int // size of the entries so far, and work budget used
	summed      int // slots in the buckets whose digests were compared
	last        ring.Token
	at          gain
	bucket      int  // the bucket being scanned
	equal       bool // the receiver's digest of the bucket matches
	begun       bool // the receiver already has copies in the bucket from the bulk copy
}

func (src *source) pullRange(to string, b *Pull, ans *Pulled) {
	g := giving{env: src.env, cluster: src.cluster, copies: src.copies, pull: b, to: to, ans: ans, bucket: -1}
	if b.Run == src.env.run {
		g.since = b.Since
	}
	if b.Mode == PullCopy || b.Mode == PullSwitch && len(src.cluster.placement.Next) >= len(src.cluster.placement.Base) {
		g.unchanged = g.since
	}
	if b.From == 0 {
		ans.Entries = src.copies.floors()
	}
	ans.To, ans.Done = lastToken, true
	src.copies.slots.walk(b.From, g.unchanged, g.some)
}

// some adds xs, which are slots of one bucket, to the response. It reports whether the scan should
// continue.
func (g *giving) some(xs []keyed) bool {
	if b := g.copies.slots.bucketOf(xs[0].token); b != g.bucket && !g.enterBucket(b) {
		g.endBefore(xs[0].token)
		return false
	}
	if g.equal {
		return true
	}
	if g.endsBefore(xs[0].token) {
		return false
	}
	g.seen += len(xs)
	if g.unchanged > 0 {
		xs = g.copies.slots.changedAfter(g.unchanged, make([]keyed, 0, together), xs)
	}
	g.seen += len(xs) * (g.cluster.placeCost() - 1)
	if g.since == 0 {
		g.warm(xs)
	}
	for p, run := range g.cluster.runs(xs) {
		if !g.asked(p) {
			continue
		}
		for _, x := range run {
			if g.endsBefore(x.token) {
				return false
			}
			g.add(x)
		}
	}
	return true
}

// enterBucket starts on a bucket and compares its digest with the receiver's. It returns false if
// the bucket must be left to the next pull, because the request's digests or the work budget are
// used up.
func (g *giving) enterBucket(bucket int) bool {
	g.bucket = bucket
	sums, i := g.pull.Sums, bucket-g.copies.slots.bucketOf(g.pull.From)
	if len(sums) == 0 {
		return true
	}
	if i >= len(sums) || g.summed >= g.env.cfg.Sizes.PullScan {
		return false
	}
	g.equal = g.copies.sum(g.cluster, bucket, g.pull.From, g.env.cfg.Self, g.to, g.pull.Mode) == sums[i]
	g.summed += g.copies.slots.buckets[bucket].n
	g.begun = g.pull.Mode == PullCopy && g.since == 0 && sums[i] != 0
	return true
}

// endsBefore ends the response before tok if the response is full, and reports whether it did.
// Slots with the same token are never split across responses.
func (g *giving) endsBefore(tok ring.Token) bool {
	z := &g.env.cfg.Sizes
	full := g.bytes >= z.PullBytes || len(g.ans.Entries) >= z.PullEntries || g.seen >= z.PullScan*skipsPerVisit
	if !full || tok == g.last || tok == g.pull.From {
		return false
	}
	g.endBefore(tok)
	return true
}

func (g *giving) endBefore(tok ring.Token) { g.ans.To, g.ans.Done = tok-1, false }

// asked reports whether the pull requests the keys with location p in the current bucket. It
// updates g.at.
func (g *giving) asked(p *placed) bool {
	if p != g.at.placed || g.bucket != g.at.bucket {
		g.at = gain{p, g.bucket, needs(p, g.env.cfg.Self, g.to, g.pull.Mode), bringer(p, g.bucket, g.to, g.pull.Mode) == g.env.cfg.Self}
	}
	return g.at.needed && (g.at.mine || !g.pull.Bring)
}

// warm prefetches into the CPU cache the data that add will read for xs.
func (g *giving) warm(xs []keyed) {
	readCopies(g.cluster.choose(make([]keyed, 0, together), xs, g.asked))
}

// brought reports whether the bulk copy has probably already delivered the keys described by g.at.
// Their pages are then not sent again, although the digests differ: a single write changes the
// digest of the whole bucket. The receiver fetches the few copies that it lacks. If a replica is
// down, brought reports false, because the bringers may have changed.
func (g *giving) brought() bool { return g.begun && len(g.at.placed.up) == len(g.at.placed.s) }

// sendsPages reports whether the entry for s includes its pages. After the first pass, a large
// copy is sent without pages, and the receiver fetches it if it lacks that state. Often only the
// promise has changed, or the receiver is already fetching the state from another source.
func (g *giving) sendsPages(s *slot) bool {
	return g.at.mine && !g.brought() && !s.stamp.IsZero() && (g.since == 0 || !s.loose.exceeds(maxResentBytes))
}

// add appends the entry for a requested slot to the response, unless an earlier pass covered it
// and it has not changed since.
func (g *giving) add(x keyed) {
	g.last, g.seen = x.token, g.seen+skipsPerVisit
	s := x.slot
	if s.seq <= g.since && walked(g.at.placed, g.to) {
		return
	}
	e := g.copies.entry(&g.buf, s, g.sendsPages(s))
	g.bytes += e.Size()
	g.ans.Entries = append(g.ans.Entries, e)
}

// fetch handles a Fetch. It responds with as many whole copies as fit into one message.
func (src *source) fetch(m *Message, b *Fetch) {
	ans := &Fetched{Session: b.Session, Seq: b.Seq}
	var buf pageBuffer
	bytes := 0
	for i, k := range b.Keys {
		if bytes >= src.env.cfg.Sizes.PullBytes {
			ans.Rest = b.Keys[i:]
			break
		}
		if s := src.copies.slots.find(k); s != nil && src.receiver.filledKey(s) {
			e := src.copies.entry(&buf, s, true)
			bytes += e.Size()
			ans.Entries = append(ans.Entries, e)
		}
	}
	src.cluster.send(m.From, ans)
}
