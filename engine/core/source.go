package core

import (
	"slices"

	"chainmail/ring"
)

// source answers members that pull copies from this one. It keeps no state about them.
type source struct {
	*copies
	receiver *receiver
}

const (
	// pullBytes and pullEntries bound one answer to a Pull. pullScan bounds the copies that are
	// looked at for it. So a pull never delays the member's other messages for long. With millions
	// of copies, the first look at each one takes up to ten microseconds, mostly to wait for
	// memory.
	pullBytes     = 256 << 10
	pullEntries   = 256
	pullScan      = 2048
	skipsPerVisit = 8 // skipping this many copies by their tokens costs as much as looking at one
	// maxResentBytes is the size of the largest copy that later passes send unasked. To fetch a larger one
	// costs little beside its bytes.
	maxResentBytes = 16 << 10
	// lastToken is the end of a walk over the circle, which starts at 0.
	lastToken = ^ring.Token(0)
)

// bringer returns the source that sends the pages for the keys of an arc in a bucket, together with
// their index entries. The other sources send only the entries. It returns "" if no source sends
// pages. All keys of a bucket and arc have the same bringer, so that one answer can make the sums
// of the bucket equal.
func bringer(p *placed, bucket int, to string, mode PullMode) string {
	if mode == PullSwitch && slices.Contains(p.s, to) {
		return "" // it already holds a copy, mostly with the same stamp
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

// gain holds what a pull needs to know about the keys of an arc in a bucket: whether the receiver
// needs them from this source, and whether this source sends their pages.
type gain struct {
	placed       *placed
	bucket       int
	needed, mine bool
}

// walked reports whether earlier passes of the same session covered a key. Passes in the copy stage
// cover only keys that the receiver gains. Keys that it keeps while their replica set shrinks are
// first asked for in the switch stage, from the beginning.
func walked(p *placed, to string) bool { return !slices.Contains(p.s, to) }

// pull answers a receiver with the copies that it has to hold, in the order of their tokens.
func (src *source) pull(m *Message, b *Pull) {
	ans := &Pulled{Session: b.Session, Mode: b.Mode, Seq: b.Seq, From: b.From, To: b.From, One: b.One, Key: b.Key, Run: src.run, Now: src.slots.seq}
	switch ans.Code = src.pullable(m, b); {
	case ans.Code != CodeOK:
		ans.Empty = !src.receiver.refill.any
	case b.One:
		src.pullOne(m.From, b, ans)
	default:
		src.pullRange(m.From, b, ans)
	}
	src.send(m.From, ans)
}

// pullable returns CodeOK if this member can answer the request. Otherwise it returns the reason:
// the request belongs to another session, or this member is not complete itself.
func (src *source) pullable(m *Message, b *Pull) Code {
	v := src.placement.Placement
	switch b.Mode {
	case PullRefill:
		if to, _ := v.Member(m.From); !to.Refilling || b.Session != m.FromInc {
			src.pushPlacement(m.From)
			return CodeStale
		}
	case PullCopy:
		if v.Stage == Stable || b.Session != v.StepBegan {
			src.pushPlacement(m.From)
			return CodeStale
		}
	case PullSwitch:
		if v.Stage != Switch || b.Session != v.StepBegan {
			src.pushPlacement(m.From)
			return CodeStale
		}
	}
	if !b.One && !src.receiver.complete() {
		return CodeReceiving
	}
	return CodeOK
}

func (src *source) pullOne(to string, b *Pull, ans *Pulled) {
	s := src.slots.find(b.Key)
	if s == nil {
		s = src.slot(b.Key)
		defer src.slots.release(s)
	}
	switch {
	case !src.place(s).inBase:
		ans.Code = CodeMoved
	case !src.receiver.filledKey(s):
		ans.Code = CodeReceiving
	default:
		ans.Entries = src.floors()
		if s.hasCopy() {
			ans.Entries = append(ans.Entries, src.entry(new(pageBuffer), s, true))
		}
	}
	ans.Done = true
}

// giving is the walk that answers one Pull of a range.
type giving struct {
	*source
	pull *Pull
	to   string
	ans  *Pulled
	buf  pageBuffer

	since     uint64 // the receiver knows the copies that it gains and that have not changed since
	unchanged uint64 // parts of the circle without changes after this number are skipped

	bytes, seen int // of the entries so far, and the cost of the walk
	summed      int // slots in the buckets that were compared
	last        ring.Token
	at          gain
	bucket      int  // the one that is being walked
	equal       bool // the receiver has the same copies in it
	begun       bool // the receiver has something of it from the bulk copy
}

func (src *source) pullRange(to string, b *Pull, ans *Pulled) {
	g := giving{source: src, pull: b, to: to, ans: ans, bucket: -1}
	if b.Run == src.run {
		g.since = b.Since
	}
	if b.Mode == PullCopy || b.Mode == PullSwitch && len(src.placement.Next) >= len(src.placement.Base) {
		g.unchanged = g.since
	}
	if b.From == 0 {
		ans.Entries = src.floors()
	}
	ans.To, ans.Done = lastToken, true
	src.slots.walk(b.From, g.unchanged, g.some)
}

// some adds slots of one bucket to the answer. It reports whether the walk goes on.
func (g *giving) some(xs []keyed) bool {
	if b := g.slots.bucketOf(xs[0].token); b != g.bucket && !g.enterBucket(b) {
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
		xs = g.slots.changedAfter(g.unchanged, make([]keyed, 0, together), xs)
	}
	g.seen += len(xs) * (g.placeCost() - 1)
	if g.since == 0 {
		g.warm(xs)
	}
	for p, run := range g.runs(xs) {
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

// enterBucket compares a bucket with that of the receiver. It returns false if the bucket is left to
// the next pull, which brings more sums.
func (g *giving) enterBucket(bucket int) bool {
	g.bucket = bucket
	sums, i := g.pull.Sums, bucket-g.slots.bucketOf(g.pull.From)
	if len(sums) == 0 {
		return true
	}
	if i >= len(sums) || g.summed >= g.cfg.Sizes.PullScan {
		return false
	}
	g.equal = g.sum(bucket, g.pull.From, g.cfg.Self, g.to, g.pull.Mode) == sums[i]
	g.summed += g.slots.buckets[bucket].n
	g.begun = g.pull.Mode == PullCopy && g.since == 0 && sums[i] != 0
	return true
}

// endsBefore ends the answer before a token if the answer is full, and reports whether it has done so.
// Slots with the same token stay together.
func (g *giving) endsBefore(tok ring.Token) bool {
	z := &g.cfg.Sizes
	full := g.bytes >= z.PullBytes || len(g.ans.Entries) >= z.PullEntries || g.seen >= z.PullScan*skipsPerVisit
	if !full || tok == g.last || tok == g.pull.From {
		return false
	}
	g.endBefore(tok)
	return true
}

func (g *giving) endBefore(tok ring.Token) { g.ans.To, g.ans.Done = tok-1, false }

// asked reports whether the pull asks for the slots of this bucket that have a place, and sets at.
func (g *giving) asked(p *placed) bool {
	if p != g.at.placed || g.bucket != g.at.bucket {
		g.at = gain{p, g.bucket, needs(p, g.cfg.Self, g.to, g.pull.Mode), bringer(p, g.bucket, g.to, g.pull.Mode) == g.cfg.Self}
	}
	return g.at.needed && (g.at.mine || !g.pull.Bring)
}

// warm reads side by side what add will need of some slots.
func (g *giving) warm(xs []keyed) { readCopies(g.choose(make([]keyed, 0, together), xs, g.asked)) }

// brought reports whether the bulk copy has probably brought the keys of at. One write makes a whole
// bucket differ, so their pages are not sent again. The receiver fetches the few that it lacks. If a
// source is down, the bringers may have changed since.
func (g *giving) brought() bool { return g.begun && len(g.at.placed.up) == len(g.at.placed.s) }

// sendsPages reports whether the entry of a slot has its pages. After the first pass, a large copy
// is only named, and the receiver fetches it if it lacks that state. Often only the promise is new, or
// the receiver is fetching the state from another source.
func (g *giving) sendsPages(s *slot) bool {
	return g.at.mine && !g.brought() && !s.stamp.IsZero() && (g.since == 0 || !s.loose.exceeds(maxResentBytes))
}

// add adds the entry of a slot that is asked for, unless the receiver knows it.
func (g *giving) add(x keyed) {
	g.last, g.seen = x.token, g.seen+skipsPerVisit
	s := x.slot
	if s.seq <= g.since && walked(g.at.placed, g.to) {
		return
	}
	e := g.entry(&g.buf, s, g.sendsPages(s))
	g.bytes += e.Size()
	g.ans.Entries = append(g.ans.Entries, e)
}

// fetch answers with whole copies, as many as fit into one message.
func (src *source) fetch(m *Message, b *Fetch) {
	ans := &Fetched{Session: b.Session, Seq: b.Seq}
	var buf pageBuffer
	bytes := 0
	for i, k := range b.Keys {
		if bytes >= src.cfg.Sizes.PullBytes {
			ans.Rest = b.Keys[i:]
			break
		}
		if s := src.slots.find(k); s != nil && src.receiver.filledKey(s) {
			e := src.entry(&buf, s, true)
			bytes += e.Size()
			ans.Entries = append(ans.Entries, e)
		}
	}
	src.send(m.From, ans)
}
