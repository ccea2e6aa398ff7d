package core

import (
	"math/bits"
	"slices"
	"strings"

	"chainmail/ring"
)

// slot is what this member knows of one key: its copy, and its activation if one runs here. The
// fields that walks over all keys read come first, within 64 bytes, because such walks mostly wait
// for memory.
type slot struct {
	token    ring.Token // first for locality
	placed   *placed    // where the key was when that was last asked; shared with other keys
	seq      uint64     // number of the copy's last change in this process, see table.seq
	sum      uint64     // digest of the copy, without the floor, or 0; see sumCopy
	changed  Time       // when the copy last changed, its promise included
	indexed  bool       // the slot is in its bucket
	named    bool       // the copy has a state, so the slot is in the names of its type, unless it is unlisted
	unlisted bool       // the slot is in table.unlisted
	empty    bool       // the slot is in a queue of tombstones
	used     bool       // the slot is in the queue of slots to pack later
	alone    bool       // nobody else has the loose pages, so they may change in place

	*live         // &packedLive if the slot is packed, see copies.use
	packed string // the pages of a packed slot, see words.pack
	id     Key
	stamp  Stamp
}

// answered lists the sources that have answered a pull for this key alone.
type answered struct {
	session uint64 // serial of the session in which they answered
	by      []string
}

// answered reports whether a source has answered for this key alone in the session with this
// serial.
func (s *slot) answered(session uint64, source string) bool {
	return s.one != nil && s.one.session == session && slices.Contains(s.one.by, source)
}

func (s *slot) hasCopy() bool { return !s.above.IsZero() || !s.stamp.IsZero() }

// promised returns the highest epoch that was promised for the key.
func (s *slot) promised() Epoch { return higher(s.stamp.Epoch, s.above) }

func (s *slot) meta() CopyMeta { return CopyMeta{s.promised(), s.stamp} }

// hasState reports whether the key exists: its copy has a page other than dedup and history pages.
func (s *slot) hasState() bool {
	if s.packed != "" {
		return s.named // the slot was named before it was packed
	}
	return s.loose.HasState()
}

// table holds the slots by key. Slots with a copy are also kept in the order of their tokens.
type table struct {
	span      // of the buckets
	buckets   []bucket
	types     map[string]*names
	lastNames *names // see namesOf
	// unlisted has slots that are missing in the names of their types. Their copies may have lost
	// their state since.
	unlisted queue[*slot]
	copies   int
	offers   int    // slots that have an offer
	seq      uint64 // number of the last change of any copy
	// latest has that number for equal parts of the circle, which are much smaller than buckets. So a
	// search for changes reads few slots that have none.
	latest []uint64
}

func (t *table) init(shards int, secret uint64) {
	t.types = map[string]*names{}
	t.span = span(bucketBits - bits.TrailingZeros(uint(shards)))
	t.buckets = make([]bucket, 1<<t.span)
	t.latest = make([]uint64, 1<<(t.span+partBits))
	for i := range t.buckets {
		t.buckets[i].span, t.buckets[i].all.factor = t.span, mix(secret)|1
	}
}

// expect allocates capacity for n slots with a copy. The table must be empty.
func (t *table) expect(n int) {
	for i := range t.buckets {
		t.buckets[i].expect(n / len(t.buckets))
	}
}

// partBits is the number of token bits that select a part of a bucket in table.latest.
const partBits = 4

// latestAt returns the element of latest that covers a token.
func (t *table) latestAt(tok ring.Token) *uint64 { return &t.latest[(t.span + partBits).bucketOf(tok)] }

// changedAfter appends to out the slots of xs that may have changed after change number seq.
func (t *table) changedAfter(seq uint64, out, xs []keyed) []keyed {
	for _, x := range xs {
		if *t.latestAt(x.token) > seq {
			out = append(out, x)
		}
	}
	return out
}

func tokenOf(k Key) ring.Token { return ring.KeyToken(ring.HashV1, k.Type, k.Name) }

// hashed keeps the token of a message's key, because it is needed several times. So the key must not
// change once a Core or Takers has seen the message. 0 means that it is not computed yet.
type hashed ring.Token

func (h *hashed) of(k *Key) ring.Token {
	if *h == 0 {
		*h = hashed(tokenOf(*k))
	}
	return ring.Token(*h)
}

func (t *table) find(k Key) *slot { return t.at(tokenOf(k), k) }

func (t *table) lookupOf(tok ring.Token) *lookup { return &t.buckets[t.bucketOf(tok)].all }

// at returns the slot of a key with this token, or nil if there is none.
func (t *table) at(tok ring.Token, k Key) *slot { return t.lookupOf(tok).find(tok, &k) }

// add makes a slot for a key that has none.
func (t *table) add(tok ring.Token, k Key) *slot {
	s := &slot{id: k, token: tok, live: &packedLive}
	t.enter(s)
	return s
}

func (t *table) enter(s *slot) { t.lookupOf(s.token).add(s) }

func (t *table) index(s *slot) {
	if !s.indexed {
		t.buckets[t.bucketOf(s.token)].add(s)
		s.indexed = true
		t.copies++
	}
}

func (t *table) unindex(s *slot) {
	if s.indexed {
		t.buckets[t.bucketOf(s.token)].remove(s)
		s.indexed = false
		t.copies--
	}
}

// setNamed counts a slot in the names of its type if it has a state, and removes it otherwise. It
// leaves the search for the slot's place in the order of names to list, because that takes longer
// than all else that a new copy needs.
func (t *table) setNamed(s *slot, named bool) {
	if named == s.named {
		return
	}
	s.named = named
	l := t.namesOf(s.id.Type)
	if s.named {
		l.n++
		if !s.unlisted {
			s.unlisted = true
			t.unlisted.push(s)
		}
		return
	}
	if !s.unlisted {
		l.remove(s)
	}
	if l.n--; l.n == 0 {
		delete(t.types, s.id.Type)
		t.lastNames = nil
	}
}

// namesOf returns the names of a type, and makes them if there are none. Copies of one type mostly
// follow each other, so the last result is kept.
func (t *table) namesOf(typ string) *names {
	if t.lastNames != nil && t.lastNames.typ == typ {
		return t.lastNames
	}
	if t.lastNames = t.types[typ]; t.lastNames == nil {
		t.lastNames = &names{typ: typ}
		t.types[typ] = t.lastNames
	}
	return t.lastNames
}

// list puts at most maximum slots into the names of their types. It reports whether none is
// missing any more.
func (t *table) list(maximum int) bool {
	for ; maximum > 0 && t.unlisted.len() > 0; maximum-- {
		s := t.unlisted.pop()
		if s.unlisted = false; s.named {
			t.namesOf(s.id.Type).add(s)
		}
	}
	return t.unlisted.len() == 0
}

// release removes a slot that holds nothing.
func (t *table) release(s *slot) {
	if !s.hasCopy() && s.act == nil && s.want == nil && (s.one == nil || len(s.one.by) == 0) {
		t.lookupOf(s.token).remove(s)
	}
}

func compareSlots(a, b *slot) int {
	if a.token != b.token {
		if a.token < b.token {
			return -1
		}
		return 1
	}
	if c := strings.Compare(a.id.Type, b.id.Type); c != 0 {
		return c
	}
	return strings.Compare(a.id.Name, b.id.Name)
}

// ascend calls f for the slots with a copy whose tokens are at least from, in order, until f
// returns false. If since is not 0, buckets without changes after since are skipped.
func (t *table) ascend(from ring.Token, since uint64, f func(*slot) bool) {
	t.walk(from, since, each(true, func(x keyed) bool { return f(x.slot) }))
}

// walk is like ascend, but passes some slots at a time, with their tokens. See each.
func (t *table) walk(from ring.Token, since uint64, f func([]keyed) bool) {
	for b := t.bucketOf(from); b < len(t.buckets); b++ {
		x := &t.buckets[b]
		if (since == 0 || x.newest > since) && !x.walk(max(from, t.leafStart(b, 0, 1)), f) {
			return
		}
	}
}

// part returns the next slots with a copy from a token on, in order. They are the slots of one
// leaf. The next call continues at next. more is false at the end of the circle. The slots are
// valid until the table changes.
func (t *table) part(from ring.Token) (xs []keyed, next ring.Token, more bool) {
	for b := t.bucketOf(from); b < len(t.buckets); b++ {
		x := &t.buckets[b]
		if x.n == 0 {
			continue
		}
		from = max(from, t.leafStart(b, 0, 1))
		i := t.leafOf(from, len(x.leaves))
		next = t.leafStart(b, i+1, len(x.leaves))
		return x.leaves[i].from(from), next, next != 0
	}
	return nil, 0, false
}
