package kinds

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"chainmail/engine/core"
)

// Memory limits what a key remembers of the requests that have changed it.
type Memory struct {
	Answers  int           // how many of the last requests are kept with their answers
	DedupTTL time.Duration // how long ids chosen by callers are kept
}

// DefaultDedupTTL is how long a key remembers ids chosen by callers, unless its type sets another
// time.
const DefaultDedupTTL = time.Hour

// DedupTable remembers the requests that have changed a key, so that a repeated one is answered and not
// run again. Its memory consists of pages of the key, which move with the key. When the key is
// deleted, they stay for at least core.MaxRetryAge. A Window is one activation's view of these
// pages. Make a new one for each message, unless the last one is Big. After the state was loaded
// again, always make a new one.
//
//	page     what it holds                        how long it is kept
//	@req/N   requests with their answers          the last Memory.Answers, and all of the last 7 s
//	@reqs/N  fingerprints of up to 1024 older ids Memory.DedupTTL, except ids that were drawn
//
// Each request is added to the newest page until that page is full. A page is removed when none of
// its requests needs to keep its answer.
//
// Each key has its own clock. It runs with the monotonic clock of its owner, and the next owner
// continues from the newest page. So the key's clock may be slow but is never fast: a request is
// remembered for too long rather than too short a time. The clocks of two members are never
// compared.
type DedupTable struct {
	mem     Memory
	ahead   core.Time     // the key's time minus the owner's time
	recent  hashes        // of the ids of requests that have their answers
	series  []ended       // what their callers have said of their series
	pages   []requestPage // the pages of these requests, the oldest first
	bytes   int           // size of these pages
	dropped core.Time     // when the newest forgotten request with a drawn id was run, or later
	old     []idPage      // pages of older ids, the oldest first
	ids     int           // number of ids in old
	strange []string      // names of pages that this version cannot read, see evict
	newest  []record      // the requests of the newest page; empty: they have to be parsed again
}

type requestPage struct {
	name     string
	first    uint64 // number of its first request; the key has counted them since it was first used
	requests int
	size     int
	last     core.Time // when its newest request was run
	chosen   bool      // a caller has chosen one of its ids
}

// ended says which requests of a ClientSession are over.
type ended struct {
	series uint64
	below  uint64    // those with lower numbers
	at     core.Time // when the newest request of the series was run
}

type idPage struct {
	name string
	last core.Time // when the newest request was run
	ids  int
}

const (
	requestPrefix = core.RequestPrefix + "/"
	idsPrefix     = core.RequestPrefix + "s/"
	// MaxRequestID is the largest length of a request id, in bytes.
	MaxRequestID = 128
	// MaxKept is the largest answer that is kept. For a larger one only the fact that the request
	// ran is kept.
	MaxKept = 64 << 10

	// slack is how much longer a message may have travelled than its sender knows.
	slack = core.Time(2 * time.Second)
	// unused is the time on the clock of a key that remembers no requests. It has run none for at
	// least that long, because the requests of a deleted key are kept for longer.
	unused = core.Time(core.MaxRetryAge) + slack
	// drift limits how much the clocks of a caller and of a key's owner may differ: by one
	// thousandth of the time that passes.
	drift = 1000
	// keepFor is how long a request keeps its answer, even if more than Memory.Answers requests
	// came after it. Callers repeat a request for 5 s unless they ask for more. At most keepTimes
	// times Memory.Answers requests are kept this way, with at most keepBytes bytes.
	keepFor   = slack + core.Time(5*time.Second)
	keepTimes = 256
	keepBytes = 256 << 10
	// maxAnswerBytes is the largest size of all requests that are kept with their answers.
	maxAnswerBytes = 2 << 20
	// foldFrom is how many requests beyond Memory.Answers gather before their ids are folded into a
	// page of ids. So one write of that page serves many requests.
	foldFrom = 64
	// A page gets no more requests when it has pageRequests of them, or pageBytes bytes. Each
	// request writes its page again, and each page costs memory and time of its own.
	pageRequests = 8
	pageBytes    = 512
	// idsInPage is how many ids a page has before the next page is begun.
	idsInPage = 1024
	// maxIDs is the largest number of ids in all pages. When a key has no room for more, new
	// requests wait until old ids are forgotten.
	maxIDs  = 1 << 17
	idBytes = 8
	// maxDedupPageBytes is the largest size of all these pages. It includes the last request and the last
	// page of ids, which may exceed the other limits.
	maxDedupPageBytes = maxAnswerBytes + 2*MaxKept + maxIDs*idBytes + 128<<10
)

// This does not compile if the requests that a key remembers do not fit beside its state.
const _ = uint(core.MaxDedupBytes - maxDedupPageBytes)

// idsHead is the size of the time at the beginning of a page of ids. That is when the newest of its
// requests was run. The sorted fingerprints of the ids follow.
const idsHead = 8

// Found is what a DedupTable knows of a request.
type Found uint8

// Results of DedupTable.Find.
const (
	New       Found = iota // it was never run
	Ran                    // it was run, and its answer is known
	RanBefore              // it was run, but its answer was not kept
	Another                // its id was used for a message with another method or body
	Unknown                // it may have been run, and was forgotten
	Full                   // it was never run, but the key has no room to remember it now
)

// NewWindow reads the DedupTable from the state that a message is run on.
func NewWindow(e *core.Execute, mem Memory) *DedupTable {
	w := windows.Get().(*DedupTable)
	*w = DedupTable{mem: mem, recent: hashes{list: w.recent.list[:0]}, series: w.series[:0], pages: w.pages[:0], old: w.old[:0], newest: w.newest[:0]}
	newest := unused
	for page := range e.State.Each() { // the oldest first
		name, data := page.Name, page.Data
		if !core.RemembersRequests(name) {
			continue
		}
		if p, rs, ok := parseRequests(w.newest[:0], name, data); ok {
			w.newest = rs
			if len(w.pages) == 0 && p.first > 0 {
				w.dropped = rs[0].at // requests were forgotten, all of them older than this one
			}
			w.pages = append(w.pages, p)
			w.bytes += p.size
			newest = max(newest, p.last)
			for i := range rs {
				w.recent.add(maphash.Bytes(seed, rs[i].id))
				w.mark(&rs[i])
			}
		} else if o, ok := parseIDs(name, data); ok {
			w.old = append(w.old, o)
			w.ids += o.ids
			newest = max(newest, o.last)
		} else {
			w.strange, w.newest = append(w.strange, name), w.newest[:0]
		}
	}
	w.ahead = newest - e.Since
	return w
}

// windows has the memory of Windows that are not used any more.
var windows = sync.Pool{New: func() any { return new(DedupTable) }}

// Free makes the memory of a DedupTable available for others. The Window must not be used afterwards.
func (w *DedupTable) Free() {
	w.dropNewest()
	windows.Put(w)
}

// dropNewest empties newest. Its records point into a page, and would keep its data in memory.
func (w *DedupTable) dropNewest() {
	clear(w.newest[:cap(w.newest)])
	w.newest = w.newest[:0]
}

// mark notes what a request says about its series.
func (w *DedupTable) mark(r *record) {
	if r.over == 0 {
		return
	}
	series, _ := numberOf(r.id)
	i := slices.IndexFunc(w.series, func(x ended) bool { return x.series == series })
	if i < 0 {
		i = len(w.series)
		w.series = append(w.series, ended{series: series})
	}
	x := &w.series[i]
	x.below, x.at = max(x.below, r.over), max(x.at, r.at)
}

// isOver reports whether the caller of a request has ended it.
func (w *DedupTable) isOver(series, number uint64) bool {
	return slices.ContainsFunc(w.series, func(x ended) bool { return x.series == series && number < x.below })
}

// pageName returns the name of the page that begins with a request.
func pageName(first uint64) string {
	if first == 0 {
		return core.FirstRequestPage
	}
	return fmt.Sprintf("%s%012x", requestPrefix, first)
}

// pageNumber returns the number of the request with which a page begins.
func pageNumber(name string) (first uint64, ok bool) {
	if name == core.FirstRequestPage {
		return 0, true
	}
	number, ok := strings.CutPrefix(name, requestPrefix)
	if !ok || len(name) != len(core.FirstRequestPage) || strings.ToLower(number) != number {
		return 0, false
	}
	first, err := strconv.ParseUint(number, 16, 47)
	return first, err == nil
}

// Big reports whether the key remembers so many requests that the DedupTable should be kept for the
// next message. Otherwise a new one takes little time, and the memory of most keys is more
// precious.
func (w *DedupTable) Big() bool { return len(w.pages) > 1 || len(w.old) > 0 }

// parseRequests reads a page of requests into room.
func parseRequests(buf []record, name string, data []byte) (p requestPage, rs []record, ok bool) {
	if p.first, ok = pageNumber(name); !ok {
		return p, nil, false
	}
	if rs, ok = parseRecords(buf, data); !ok {
		return p, nil, false
	}
	for _, r := range rs {
		p.last = max(p.last, r.at)
		p.chosen = p.chosen || r.flags&flagGenerated == 0
	}
	p.name, p.requests, p.size = name, len(rs), core.PageSize(name, data)
	return p, rs, true
}

func parseIDs(name string, data []byte) (idPage, bool) {
	if !strings.HasPrefix(name, idsPrefix) || len(data) < idsHead {
		return idPage{}, false
	}
	return idPage{name, timeOf(data), (len(data) - idsHead) / idBytes}, true
}

const ms = core.Time(time.Millisecond)

// Times are written in milliseconds. Their first bytes are then the same in many pages, which makes
// transfers smaller. A time is at most latest, so that sums stay in range whatever a page holds.
const latest = 1 << 41

func timeOf(b []byte) core.Time { return timeFrom(binary.BigEndian.Uint64(b)) }

func timeFrom(written uint64) core.Time { return core.Time(min(written, latest)) * ms }

func appendTime(dst []byte, t core.Time) []byte {
	return binary.BigEndian.AppendUint64(dst, uint64(max(t, 0)/ms))
}

// DedupTTL returns how long ids are remembered.
func (w *DedupTable) DedupTTL() time.Duration { return w.mem.DedupTTL }

// now returns the time on the key's clock.
func (w *DedupTable) now(e *core.Execute) core.Time { return e.Now + w.ahead }

// Find looks for an earlier run of a message. With Ran, it also returns the earlier outcome.
func (w *DedupTable) Find(e *core.Execute) (*core.Executed, Found) {
	if r, ok := w.find(e.State, e.RequestID); ok {
		return answerOf(e, r)
	}
	now, ago := w.now(e), core.Time(e.Tried)
	switch {
	case e.Over > 0 && w.isOver(numberOf(e.RequestID)):
		return nil, Unknown // the message was held up, and may have been run and forgotten; nobody waits for its answer
	case e.Generated && ago <= 0:
		return nil, New
	case w.has(e.State, e.RequestID):
		return nil, RanBefore
	case ago > 0 && !w.covers(now, ago, e.Generated):
		return nil, Unknown
	case !e.Generated && w.ids >= maxIDs && !w.expired(now):
		return nil, Full
	}
	return nil, New
}

func dataOf(state core.Pages, name string) []byte {
	data, _ := state.Data(name)
	return data
}

// covers reports whether a request that was not found can never have run. That is so if it was
// first sent after everything that the key has forgotten. ago is the time since then.
func (w *DedupTable) covers(now, ago core.Time, generated bool) bool {
	if generated {
		return ago <= now-w.dropped-slack
	}
	return ago+ago/drift <= min(now-slack, core.Time(w.mem.DedupTTL))
}

// find returns the record of a request whose answer may still be known.
func (w *DedupTable) find(state core.Pages, id string) (record, bool) {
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

func answerOf(e *core.Execute, r record) (*core.Executed, Found) {
	switch {
	case r.sum != sumOf(e, r.flags&flagGenerated != 0):
		return nil, Another
	case r.flags&flagTooLong != 0:
		return nil, RanBefore
	}
	x := &core.Executed{Activation: e.Activation, Seq: e.Seq, Stamp: r.stamp(), Left: true}
	body := r.answer
	if r.flags&flagFailed != 0 && len(body) >= 3 {
		end := min(3+int(body[2]), len(body))
		x.AppCode, x.Body, x.Text = binary.BigEndian.Uint16(body), bytes.Clone(body[3:end]), string(body[end:])
		return x, Ran
	}
	x.Body = bytes.Clone(body) // copied, because the caller may change the answer but nobody may change the page
	return x, Ran
}

// sumOf returns a checksum of a message's method and body, to detect different messages with the
// same id. That is a mistake of the caller, so 32 bits are enough. A drawn id belongs to only one
// message. Its body is left out, because members of different versions may encode the same message
// differently.
func sumOf(e *core.Execute, generated bool) uint32 {
	if generated {
		return core.PageSum(e.Method, nil)
	}
	return core.PageSum(e.Method, e.Body)
}

// fingerprint returns a hash that stands for an id. A new id has the same fingerprint as one of
// 2^17 others once in 10^14 cases.
func fingerprint(id []byte) uint64 {
	sum := sha256.Sum256(id)
	return binary.BigEndian.Uint64(sum[:])
}

// seed belongs to the hashes in DedupTable.recent.
var seed = maphash.MakeSeed()

// has reports whether an id is in one of the pages of older ids.
func (w *DedupTable) has(state core.Pages, id string) bool {
	if len(w.old) == 0 {
		return false
	}
	f := fingerprint([]byte(id))
	for _, o := range slices.Backward(w.old) {
		ids := dataOf(state, o.name)
		lo, hi := 0, (len(ids)-idsHead)/idBytes
		for lo < hi {
			m := (lo + hi) / 2
			switch x := binary.BigEndian.Uint64(ids[idsHead+m*idBytes:]); {
			case x == f:
				return true
			case x < f:
				lo = m + 1
			default:
				hi = m
			}
		}
	}
	return false
}

// Note adds to the outcome of a message the changes that store it, and those that remove requests
// that need not be remembered any more.
func (w *DedupTable) Note(e *core.Execute, x *core.Executed) {
	now := w.now(e)
	var parts [2 * MaxRequestID]byte
	r := newRecord(parts[:0], e, x, now)
	w.mark(&r)
	p, old, epoch := w.nextPage(e.State)
	data := appendRecord(slices.Grow(old[:len(old):len(old)], recordOverhead+len(r.answer)), &r, epoch)
	w.recent.add(maphash.Bytes(seed, r.id))
	p.requests++
	p.last = now
	p.chosen = p.chosen || !e.Generated
	w.bytes -= p.size
	p.size = core.PageSize(p.name, data)
	w.bytes += p.size
	x.Changes = w.evict(e.State, now, append(x.Changes, core.Change{Name: p.name, Data: data}))
}

// nextPage returns the page for the next request, its present data without the requests that are over,
// and the epoch of the last request in it.
func (w *DedupTable) nextPage(state core.Pages) (p *requestPage, data, epoch []byte) {
	next := uint64(0)
	if n := len(w.pages); n > 0 {
		p = &w.pages[n-1]
		data = dataOf(state, p.name)
		if len(w.newest) == 0 {
			w.newest, _ = parseRecords(w.newest, data)
		}
		defer w.dropNewest()
		rs := w.open(p, w.newest)
		if len(rs) < p.requests {
			data = nil
			for i := range rs {
				data = appendRecord(data, &rs[i], epoch)
				epoch = rs[i].epoch
			}
		}
		if len(rs) < pageRequests && len(data) < pageBytes {
			w.keep(p, rs)
			if len(rs) > 0 {
				epoch = rs[len(rs)-1].epoch
			}
			return p, data, epoch
		}
		next = p.first + uint64(p.requests)
	}
	w.pages = append(w.pages, requestPage{name: pageName(next), first: next})
	return &w.pages[len(w.pages)-1], nil, nil
}

// open returns the requests of a page that are not over. The first one stays if earlier pages were
// removed, because it shows when.
func (w *DedupTable) open(p *requestPage, rs []record) []record {
	stay := 0
	if p.first > 0 {
		stay = min(1, len(rs))
	}
	open := slices.DeleteFunc(rs[stay:], func(r record) bool { return r.over > 0 && w.isOver(numberOf(r.id)) })
	return rs[:stay+len(open)]
}

// keep removes all requests of the newest page but those listed.
func (w *DedupTable) keep(p *requestPage, rs []record) {
	if len(rs) == p.requests {
		return
	}
	w.recent.cut(p.requests)
	for i := range rs {
		w.recent.add(maphash.Bytes(seed, rs[i].id))
	}
	p.requests = len(rs)
}

// evict adds the changes that remove what need not be remembered any more.
func (w *DedupTable) evict(state core.Pages, now core.Time, out []core.Change) []core.Change {
	var older []uint64
	last := core.Time(0)
	for _, name := range w.strange {
		out = append(out, core.Change{Name: name, Delete: true})
	}
	w.strange = nil
	for w.expired(now) {
		w.ids -= w.old[0].ids
		out = append(out, core.Change{Name: w.old[0].name, Delete: true})
		w.old = w.old[1:]
	}
	fold := len(w.recent.list) > w.mem.Answers+foldFrom || w.bytes > keepBytes
	for w.tooMany(now) && (fold || !w.pages[0].chosen) {
		p := w.pages[0]
		w.pages = w.pages[1:]
		w.recent.drop(p.requests)
		w.bytes -= p.size
		w.dropped = max(w.dropped, p.last)
		w.series = slices.DeleteFunc(w.series, func(x ended) bool { return x.at < p.last })
		if p.chosen {
			last = max(last, p.last)
			rs, _ := parseRecords(nil, dataOf(state, p.name))
			for _, r := range rs {
				if r.flags&flagGenerated == 0 {
					older = append(older, fingerprint(r.id))
				}
			}
		}
		out = append(out, core.Change{Name: p.name, Delete: true})
	}
	if len(older) > 0 {
		out = append(out, w.fold(state, older, last))
	}
	return out
}

// expired reports whether the oldest page of ids need not be remembered any more.
func (w *DedupTable) expired(now core.Time) bool {
	return len(w.old) > 0 && now-w.old[0].last > core.Time(w.mem.DedupTTL)+2*slack
}

// tooMany reports whether the requests of the oldest page need not keep their answers. The newest
// page always stays.
func (w *DedupTable) tooMany(now core.Time) bool {
	if len(w.pages) < 2 {
		return false
	}
	n, maximum := len(w.recent.list), w.mem.Answers
	if w.bytes > maxAnswerBytes || n > keepTimes*maximum {
		return true
	}
	p := w.pages[0]
	return n-p.requests >= maximum && (w.bytes > keepBytes || now-p.last >= keepFor)
}

// fold adds the fingerprints of requests to the newest page of ids, or to a new page if that one is
// full. last is when the newest of these requests was run.
func (w *DedupTable) fold(state core.Pages, older []uint64, last core.Time) core.Change {
	ids := make([]uint64, 0, idsInPage)
	if n := len(w.old); n == 0 || w.old[n-1].ids >= idsInPage {
		number := 0
		if n > 0 {
			fmt.Sscanf(w.old[n-1].name[len(idsPrefix):], "%x", &number)
		}
		w.old = append(w.old, idPage{name: fmt.Sprintf("%s%08x", idsPrefix, number+1)})
	} else if data := dataOf(state, w.old[n-1].name); len(data) > idsHead {
		for b := data[idsHead:]; len(b) >= idBytes; b = b[idBytes:] {
			ids = append(ids, binary.BigEndian.Uint64(b))
		}
	}
	o := &w.old[len(w.old)-1]
	ids = append(ids, older...)
	o.last = max(o.last, last)
	w.ids += len(ids) - o.ids
	o.ids = len(ids)
	slices.Sort(ids)
	data := appendTime(make([]byte, 0, idsHead+len(ids)*idBytes), o.last)
	for _, id := range ids {
		data = binary.BigEndian.AppendUint64(data, id)
	}
	return core.Change{Name: o.name, Data: data}
}
