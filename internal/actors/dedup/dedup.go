package dedup

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/engine/protocol"
)

// Answers is the minimum number of recent answers that a key keeps in its dedup table, so
// that retries get them without running again.
const Answers = 16

// Table records the outcomes of a key's requests by their request IDs ("id" in this file), so that
// other attempts of a request are answered without running. The table is stored in pages of the key
// and moves with it. When the key is deleted, these pages stay for at least protocol.MaxRetryAge.
//
// A Table value is one activation's view of these pages. Create one with Load for each
// message, unless the previous one reports Big. Always create a new one after the state was
// reloaded.
//
// The pages @req/N hold the requests with their answers: the most recent ones, and all of the last 7 s.
// Each request is appended to the newest page until that page is full. A page is removed when none
// of its answers has to be kept any longer.
//
// Each key has its own clock. It advances with the monotonic clock of the owner, and the next
// owner continues from the time in the newest page. So the key's clock may be slow but is never
// fast: a request may be retained too long, but never expires early. The clocks of two members are
// never compared.
type Table struct {
	answers    int           // number of most recent requests that are always kept
	offset     protocol.Time // the key's time minus the owner's time
	recent     hashes        // hashes of the ids whose answers are still stored
	sessions   []sessionAck  // acknowledged sequence numbers of the sessions of these requests
	pages      []requestPage // the pages of these requests, the oldest first
	bytes      int           // size of these pages
	dropped    protocol.Time // no evicted request ran later than this
	unparsable []string      // names of the pages of a table that cannot be parsed; evict deletes them
	newest     []record      // cached records of the newest page; empty: not cached
}

// requestPage summarizes one page of a key's dedup table. Such a page stores several requests with
// their answers.
type requestPage struct {
	name     string
	first    uint64 // index of its first request, counted since the key was first used
	requests int
	size     int
	last     protocol.Time // when its newest request was run
}

// sessionAck records up to which sequence number the requests of one client session have ended, so
// that the dedup table can drop them.
type sessionAck struct {
	id    uint64        // session ID
	below uint64        // all requests with lower numbers have ended
	at    protocol.Time // when the session's newest request ran
}

const (
	requestPrefix = protocol.RequestPrefix + "/"
	// MaxIdempotencyKeyBytes is the maximum length of an idempotency key or a request ID, in bytes.
	MaxIdempotencyKeyBytes = 128
	// MaxKept is the maximum size of a stored answer, in bytes. For a larger answer, the dedup
	// table only records that the request ran.
	MaxKept = 64 << 10

	// slack is a safety margin for transit time of a message that its sender cannot measure.
	slack = protocol.Time(2 * time.Second)
	// unused is the initial clock value of a key with an empty dedup table. Such a key has run no
	// request for at least that long, because the dedup table of a deleted key is kept for longer.
	unused = protocol.Time(protocol.MaxRetryAge) + slack
	// minAnswerTTL is how long an answer is kept even if more than Table.answers requests came after
	// it. By default, callers retry for 5 s. This keeps at most maxAnswersFactor * Table.answers
	// requests, and at most maxRecentBytes bytes.
	minAnswerTTL     = slack + protocol.Time(5*time.Second)
	maxAnswersFactor = 256
	maxRecentBytes   = 256 << 10
	// maxAnswerBytes is the maximum total size of the requests that are kept with their answers.
	maxAnswerBytes = 1280 << 10
	// A request page is full at pageRequests requests or pageBytes bytes. This is a trade-off:
	// each request rewrites its whole page, but each page has a fixed cost in memory and time.
	pageRequests = 8
	pageBytes    = 512
	// maxDedupPageBytes is the maximum total size of the dedup table's pages. It allows for the
	// last request, which may exceed the other limits.
	maxDedupPageBytes = maxAnswerBytes + 2*MaxKept
)

// Compile-time assertion that the dedup table fits into protocol.MaxDedupBytes.
const _ = uint(protocol.MaxDedupBytes - maxDedupPageBytes)

// Found tells whether a request has run before, according to a key's dedup table.
type Found uint8

// The possible results of looking up a request in a dedup table.
const (
	New       Found = iota // it was never run
	Ran                    // it was run, and its answer is known
	RanBefore              // it was run, but its answer was not kept
	Unknown                // it may have been run, and evicted since
)

// Load reads a key's table of recent requests from its pages, so that retries can be
// detected. The table will keep at least the given number of answers.
func Load(e *protocol.Execute, answers int) *Table {
	w := tables.Get().(*Table)
	*w = Table{answers: answers, recent: hashes{list: w.recent.list[:0]}, sessions: w.sessions[:0],
		pages: w.pages[:0], newest: w.newest[:0]}
	newest := unused
	for page := range e.State.Under(protocol.RequestPrefix, "") { // the oldest first
		name, data := page.Name, page.Data
		if p, rs, ok := parseRequests(w.newest[:0], name, data); ok {
			w.newest = rs
			if len(w.pages) == 0 && p.first > 0 {
				w.dropped = rs[0].at // earlier requests were evicted, all of them older than this one
			}
			w.pages = append(w.pages, p)
			w.bytes += p.size
			newest = max(newest, p.last)
			for i := range rs {
				w.recent.add(maphash.Bytes(seed, rs[i].id))
				w.noteAck(&rs[i])
			}
		} else {
			w.unparsable = append(w.unparsable, name)
		}
	}
	if len(w.unparsable) > 0 {
		w.evictAll(newest)
	}
	// The key's clock continues from its newest request, whichever member has run that.
	w.offset = newest - e.Since
	return w
}

// evictAll gives up a table with a page that cannot be parsed. Any request until now may have been
// in that page, so its retry must be Unknown, not New. The next write replaces all pages.
func (w *Table) evictAll(now protocol.Time) {
	for _, p := range w.pages {
		w.unparsable = append(w.unparsable, p.name)
	}
	*w = Table{answers: w.answers, unparsable: w.unparsable, dropped: now}
}

// tables is a pool of unused Tables.
var tables = sync.Pool{New: func() any { return new(Table) }}

// Free returns the Table to a pool. It must not be used afterwards.
func (w *Table) Free() {
	w.dropNewest()
	tables.Put(w)
}

// dropNewest clears w.newest. Its records point into a page, and would keep the page's data from
// being garbage-collected.
func (w *Table) dropNewest() {
	clear(w.newest[:cap(w.newest)])
	w.newest = w.newest[:0]
}

// noteAck records which earlier requests of its client session r acknowledges as ended, so that
// the table can drop them.
func (w *Table) noteAck(r *record) {
	if r.acked == 0 {
		return
	}
	session, _ := numberOf(r.id)
	i := slices.IndexFunc(w.sessions, func(x sessionAck) bool { return x.id == session })
	if i < 0 {
		i = len(w.sessions)
		w.sessions = append(w.sessions, sessionAck{id: session})
	}
	x := &w.sessions[i]
	x.below = max(x.below, r.acked)
	x.at = max(x.at, r.at)
}

// isAcked reports whether a client session has acknowledged that its request with this sequence
// number has ended, and so will not be retried.
func (w *Table) isAcked(session, number uint64) bool {
	return slices.ContainsFunc(w.sessions, func(x sessionAck) bool { return x.id == session && number < x.below })
}

// pageName returns the name of the dedup table page whose first request has the given index.
func pageName(first uint64) string {
	if first == 0 {
		return protocol.FirstRequestPage
	}
	return fmt.Sprintf("%s%012x", requestPrefix, first)
}

// pageNumber parses the name of a dedup table page, and returns the index of its first request.
func pageNumber(name string) (first uint64, ok bool) {
	if name == protocol.FirstRequestPage {
		return 0, true
	}
	number, ok := strings.CutPrefix(name, requestPrefix)
	if !ok || len(name) != len(protocol.FirstRequestPage) || strings.ToLower(number) != number {
		return 0, false
	}
	first, err := strconv.ParseUint(number, 16, 47)
	return first, err == nil
}

// Big reports whether the table is large enough to be worth caching for the next message. A small
// table is cheap to load again, and not caching it saves memory for most keys.
func (w *Table) Big() bool { return len(w.pages) > 1 }

// parseRequests decodes a page of the dedup table. It returns a summary of the page, and buf with
// the page's requests appended.
func parseRequests(buf []record, name string, data []byte) (p requestPage, rs []record, ok bool) {
	p.first, ok = pageNumber(name)
	if !ok {
		return p, nil, false
	}
	if rs, ok = parseRecords(buf, data); !ok {
		return p, nil, false
	}
	for _, r := range rs {
		p.last = max(p.last, r.at)
	}
	p.name, p.requests, p.size = name, len(rs), protocol.PageSize(name, data)
	return p, rs, true
}

const ms = protocol.Time(time.Millisecond)

// maxMillis is the highest timestamp of a dedup record, in milliseconds. Decoded times are clamped
// to it, so that arithmetic cannot overflow whatever a page holds. With millisecond precision, the
// leading bytes of a time are the same in many pages, which makes transfers smaller.
const maxMillis = 1 << 41

func timeFrom(written uint64) protocol.Time { return protocol.Time(min(written, maxMillis)) * ms }

// now returns the current time on the clock by which the dedup table ages its requests. Each key
// has its own, which continues from one owner to the next.
func (w *Table) now(e *protocol.Execute) protocol.Time { return e.Now + w.offset }

// Find checks by its request ID whether message e has run before. If the result is Ran, it
// also returns the stored outcome, with which to answer the retry.
func (w *Table) Find(e *protocol.Execute) (*protocol.Executed, Found) {
	if r, ok := w.find(e.State, e.RequestID); ok {
		return answerOf(e, r)
	}
	switch ago := protocol.Time(e.Tried); {
	case e.AckedSeq > 0 && w.isAcked(numberOf(e.RequestID)):
		return nil, Unknown // a delayed message: it may have run and been evicted; nobody waits for it
	case ago > 0 && ago > w.now(e)-w.dropped-slack: // it was first sent before some evicted request ran
		return nil, Unknown
	}
	return nil, New
}

func dataOf(state protocol.Pages, name string) []byte {
	data, _ := state.Data(name)
	return data
}

// find returns the stored request with the given request ID, and reports whether the table
// still has it.
func (w *Table) find(state protocol.Pages, id string) (record, bool) {
	hash := maphash.String(seed, id)
	if !w.recent.has(hash) {
		return record{}, false
	}
	last := len(w.recent.list)
	for _, p := range slices.Backward(w.pages) {
		first := last - p.requests
		if slices.Contains(w.recent.list[first:last], hash) {
			rs, _ := parseRecords(nil, dataOf(state, p.name))
			if i := slices.IndexFunc(rs, func(r record) bool { return string(r.id) == id }); i >= 0 {
				return rs[i], true
			}
		}
		last = first
	}
	return record{}, false
}

// answerOf builds the answer to e, a retry, from the record of its first run. It returns nil and
// RanBefore if the answer was too long to be kept.
func answerOf(e *protocol.Execute, r record) (*protocol.Executed, Found) {
	if r.flags&flagTooLong != 0 {
		return nil, RanBefore
	}
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Stamp: r.stamp(), HasSideEffects: true,
		AppCode: r.code, Text: string(r.text)}
	x.Body = bytes.Clone(r.answer) // the caller may modify the answer, but the page must stay immutable
	return x, Ran
}

// seed is the seed for hashing request IDs, for fast lookups in dedup tables.
var seed = maphash.MakeSeed()

// mustRecord reports whether another attempt of request e must not run, now that e has had the
// outcome x.
func mustRecord(e *protocol.Execute, x *protocol.Executed) bool {
	if x.AppCode == 0 && len(x.Changes) > 0 {
		return true
	}
	// An error, or a write that changed nothing, depends on the state. A late attempt could find
	// another state, and take effect after the caller has got this outcome. A first attempt needs no
	// record, because a caller that has sent a repeat ignores its answer.
	isOutcome := !x.Skipped && !x.Waits && !protocol.IsRefusal(x.AppCode)
	return e.IsRepeat && isOutcome
}

// Note records request e and its outcome x if x is a write, or if e is a repeat that its handler
// has answered. It then appends to x.Changes the page changes that store the request, and those
// that evict expired requests. Call it after Find has returned New.
func (w *Table) Note(e *protocol.Execute, x *protocol.Executed) {
	if !mustRecord(e, x) {
		return
	}
	now := w.now(e)
	var parts [2 * MaxIdempotencyKeyBytes]byte
	r := newRecord(parts[:0], e, x, now)
	w.noteAck(&r)
	p, old, epoch := w.nextPage(e.State)
	data := appendRecord(slices.Grow(old[:len(old):len(old)], recordOverhead+len(r.answer)), &r, epoch)
	w.recent.add(maphash.Bytes(seed, r.id))
	p.requests++
	p.last = now
	w.bytes -= p.size
	p.size = protocol.PageSize(p.name, data)
	w.bytes += p.size
	// If p replaces a page that could not be parsed, evict must not delete it.
	w.unparsable = slices.DeleteFunc(w.unparsable, func(name string) bool { return name == p.name })
	x.Changes = w.evict(now, append(x.Changes, protocol.Change{Name: p.name, Data: data}))
}

// nextPage returns the page to append the next request to, the page's current data without
// acknowledged requests, and the epoch of the last record in that data.
func (w *Table) nextPage(state protocol.Pages) (p *requestPage, data, epoch []byte) {
	next := uint64(0)
	if len(w.unparsable) > 0 {
		next = 1 // tells Load that earlier requests were evicted
	}
	if n := len(w.pages); n > 0 {
		p = &w.pages[n-1]
		data = dataOf(state, p.name)
		if len(w.newest) == 0 {
			w.newest, _ = parseRecords(w.newest, data)
		}
		defer w.dropNewest()
		rs := w.unacked(p, w.newest)
		if len(rs) < p.requests {
			// Encode the rest again, because a record may inherit its epoch from a dropped one.
			data = nil
			for i := range rs {
				data = appendRecord(data, &rs[i], epoch)
				epoch = rs[i].epoch
			}
		}
		if len(rs) < pageRequests && len(data) < pageBytes {
			w.reindex(p, rs)
			if len(rs) > 0 {
				epoch = rs[len(rs)-1].epoch
			}
			return p, data, epoch
		}
		// The page is full and is not rewritten, so it keeps its acknowledged requests.
		next = p.first + uint64(p.requests)
	}
	w.pages = append(w.pages, requestPage{name: pageName(next), first: next})
	return &w.pages[len(w.pages)-1], nil, nil
}

// unacked returns the records of a dedup table page that must be kept, because their clients may
// still retry them. If earlier pages were evicted, the first record always stays, because
// Load derives Table.dropped from its time.
func (w *Table) unacked(p *requestPage, rs []record) []record {
	stay := 0
	if p.first > 0 {
		stay = min(1, len(rs))
	}
	open := slices.DeleteFunc(rs[stay:], func(r record) bool { return r.acked > 0 && w.isAcked(numberOf(r.id)) })
	return rs[:stay+len(open)]
}

// reindex updates the table's lookup hashes and the request count of p, its newest page, after
// acknowledged requests were dropped from p. rs holds the remaining ones.
func (w *Table) reindex(p *requestPage, rs []record) {
	if len(rs) == p.requests {
		return
	}
	w.recent.cut(p.requests)
	for i := range rs {
		w.recent.add(maphash.Bytes(seed, rs[i].id))
	}
	p.requests = len(rs)
}

// evict drops the oldest pages of the dedup table once they exceed its limits on age, number or
// size, and any page that cannot be parsed. It appends the page deletions to out.
func (w *Table) evict(now protocol.Time, out []protocol.Change) []protocol.Change {
	for _, name := range w.unparsable {
		out = append(out, protocol.Change{Name: name, Delete: true})
	}
	w.unparsable = nil
	for w.canEvict(now) {
		p := w.pages[0]
		w.pages = w.pages[1:]
		w.recent.drop(p.requests)
		w.bytes -= p.size
		w.dropped = max(w.dropped, p.last)
		w.sessions = slices.DeleteFunc(w.sessions, func(x sessionAck) bool { return x.at < p.last })
		out = append(out, protocol.Change{Name: p.name, Delete: true})
	}
	return out
}

// canEvict reports whether the oldest request page may be evicted, because of its age or the limits
// on number and size. The newest page always stays.
func (w *Table) canEvict(now protocol.Time) bool {
	if len(w.pages) < 2 {
		return false
	}
	n, maximum := len(w.recent.list), w.answers
	if w.bytes > maxAnswerBytes || n > maxAnswersFactor*maximum {
		return true
	}
	p := w.pages[0]
	return n-p.requests >= maximum && (w.bytes > maxRecentBytes || now-p.last >= minAnswerTTL)
}
