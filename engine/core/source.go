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
	// for long.
	pullBytes   = 256 << 10
	pullEntries = 256
	pullScan    = 2048
	// bucketBits is the number of high bits of a token that select its bucket. Buckets divide the
	// work of sending pages among the sources, see bringer.
	bucketBits = 7
	// lastToken is the highest token. A scan of the ring runs from 0 to lastToken.
	lastToken = ^ring.Token(0)
)

// bringer selects the one source that sends pages to member to, for a key with location p and
// token t. The other sources send only metadata (key, stamp and promise). It returns "" if no source
// sends pages. All keys of a bucket and arc have the same bringer, so that it reads them sequentially.
func bringer(p *placed, t ring.Token, to string, mode PullMode) string {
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
	i := int(mix(uint64(t>>(64-bucketBits))) % uint64(n))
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

// pull handles a Pull. It responds with the copies that the receiver must hold, in token order.
func (src *source) pull(m *Message, b *Pull) {
	ans := &Pulled{Session: b.Session, Mode: b.Mode, Seq: b.Seq, From: b.From, To: b.From, One: b.One, Key: b.Key}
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
	s := src.copies.slot(b.Key)
	switch {
	case !src.cluster.place(s).inBase:
		ans.Code = CodeMoved
	case !src.receiver.filledKey(s):
		ans.Code = CodeReceiving
	default:
		ans.Entries = src.copies.floors()
		if s.hasCopy() {
			ans.Entries = append(ans.Entries, src.copies.sent(s, true))
		}
	}
	ans.Done = true
}

// rangeAnswer builds the response to one range Pull. It appends every copy, and then removes the entries
// of a range if its digest matches the receiver's.
type rangeAnswer struct {
	*Pulled
	bytes   int      // size of Entries
	digests []Digest // the receiver's digests that have not been compared yet

	// The range of digests[0]:
	sum        uint64
	first      int // index of its first entry
	firstBytes int // value of bytes before that entry
}

func (src *source) pullRange(to string, b *Pull, ans *Pulled) {
	if b.From == 0 {
		ans.Entries = src.copies.floors()
	}
	a := rangeAnswer{Pulled: ans, digests: b.Digests, first: len(ans.Entries)}
	self, sizes := src.env.cfg.Self, &src.env.cfg.Sizes
	if ans.To = lastToken; len(b.Digests) > 0 {
		ans.To = b.Digests[len(b.Digests)-1].To
	}
	ans.To = rangeWalk{
		from: b.From, to: ans.To, budget: 2 * sizes.PullScan, // twice the receiver's, so that one answer covers all its digests
		selects: func(p *placed, t ring.Token) bool {
			return needs(p, self, to, b.Mode) && (!b.Bring || bringer(p, t, to, b.Mode) == self)
		},
		visit: func(e *Entry, p *placed) bool {
			if e.At > 0 {
				a.compareUpTo(ring.Token(e.At - 1))
			}
			x := SentCopy{Key: e.Key, Meta: CopyMeta{higher(e.Meta.Promised, src.copies.floor), e.Meta.Stamp}}
			// A receiver that has copies in this range probably has this one too. It fetches the few
			// that it lacks.
			isEmpty := len(a.digests) == 0 || a.digests[0].Sum == 0
			if x.Has = isEmpty && !x.Meta.Stamp.IsZero() && bringer(p, ring.Token(e.At), to, b.Mode) == self; x.Has {
				x.Pages = src.copies.pagesOf(e)
			}
			a.Entries, a.bytes, a.sum = append(a.Entries, x), a.bytes+x.Size(), a.sum+src.copies.hashCopy(e)
			return a.bytes < sizes.PullBytes && len(a.Entries) < sizes.PullEntries
		},
	}.run(src.cluster, src.copies)
	a.compareUpTo(ans.To)
	ans.Done = ans.To == lastToken
}

// compareUpTo compares the digests of the ranges that end at or before token last.
func (a *rangeAnswer) compareUpTo(last ring.Token) {
	for ; len(a.digests) > 0 && a.digests[0].To <= last; a.digests = a.digests[1:] {
		if a.sum == a.digests[0].Sum {
			a.Entries, a.bytes = a.Entries[:a.first], a.firstBytes
		}
		a.sum, a.first, a.firstBytes = 0, len(a.Entries), a.bytes
	}
}

// fetch handles a Fetch. It responds with as many whole copies as fit into one message.
func (src *source) fetch(m *Message, b *Fetch) {
	ans := &Fetched{Session: b.Session, Seq: b.Seq}
	bytes := 0
	for i, k := range b.Keys {
		if bytes >= src.env.cfg.Sizes.PullBytes {
			ans.Rest = b.Keys[i:]
			break
		}
		if s := src.copies.slot(k); s.hasCopy() && src.receiver.filledKey(s) {
			e := src.copies.sent(s, true)
			bytes += e.Size()
			ans.Entries = append(ans.Entries, e)
		}
	}
	src.cluster.send(m.From, ans)
}
