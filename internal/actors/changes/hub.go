package changes

import (
	"container/list"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
)

const (
	// MaxAge is how long a change is kept, and a log that nobody polls.
	MaxAge = 10 * time.Second
	// MaxWait is how long a poll waits for a change.
	MaxWait = 4 * time.Second

	maxLogBytes = 4 << 20
	// Beyond maxLogs, a new log replaces one for which no poll waits. So the limits on waiting polls bound the rest.
	maxLogs = 16384
	// maxAnswerBytes leaves space for one more change below the transport's limit of 1 MiB.
	maxAnswerBytes = 768 << 10
	entryOverhead  = 160
)

// Hub buffers the recent commits of one member for watchers, each of which polls for the keys with
// some name prefix. It is safe for concurrent use. Set Account first.
type Hub struct {
	// Account counts all logs. Beyond its limit, those with more than an equal part lose their oldest
	// changes. So a busy prefix takes nothing from a quiet one.
	Account *budget.Account

	isInUse atomic.Bool // there are logs; lets Publish skip the lock

	mu      sync.Mutex
	logs    map[protocol.Key]*log // by type and prefix
	lengths []int                 // the distinct lengths of the prefixes, for which Publish looks up logs
	swept   time.Time
}

// log buffers the latest commit of each key with one watched name prefix, oldest first.
type log struct {
	id      uint64 // random, so that a cursor of an earlier log does not match
	last    uint64 // sequence number of the newest change
	dropped uint64 // sequence number of the newest change that was trimmed
	entries list.List
	byKey   map[string]*list.Element
	bytes   int

	polled  time.Time
	waiting int           // polls
	changed chan struct{} // closed by the next change; nil if no poll has waited since the last
}

type entry struct {
	key  string
	seq  uint64
	at   time.Time
	data []byte // the encoded Change
}

// Publish makes a commit available to those who watch a prefix of its key. It does not wait for
// any watcher.
func (h *Hub) Publish(c *protocol.Committed) {
	if !h.isInUse.Load() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	h.sweep(now)
	var data []byte
	for _, n := range h.lengths {
		if n > len(c.Key.Name) {
			continue
		}
		if l := h.logs[protocol.Key{Type: c.Key.Type, Name: c.Key.Name[:n]}]; l != nil {
			if data == nil {
				data = encode(c)
			}
			l.last++
			h.add(l, &entry{c.Key.Name, l.last, now, data})
		}
	}
}

func (h *Hub) add(l *log, e *entry) {
	if old := l.byKey[e.key]; old != nil {
		h.remove(l, old)
	}
	l.byKey[e.key] = l.entries.PushBack(e)
	l.bytes += e.size()
	h.Account.Charge(e.size())
	h.trim(l, func(*entry) bool { return l.bytes > maxLogBytes })
	if h.Account.Used() > h.Account.Limit() {
		h.shrink(e.at)
	}
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// shrink drops buffered commits until the Hub uses at most three quarters of its memory limit. It
// begins with old ones, which watchers have probably polled already.
func (h *Hub) shrink(now time.Time) {
	for age := MaxAge / 2; h.Account.Used() > h.Account.Limit()*3/4; age /= 2 {
		for _, l := range h.logs {
			h.trim(l, func(e *entry) bool { return l.bytes > h.Account.Limit()/2/len(h.logs) && now.Sub(e.at) >= age })
		}
	}
}

func (e *entry) size() int { return cap(e.data) + entryOverhead }

func (h *Hub) remove(l *log, at *list.Element) {
	e := l.entries.Remove(at).(*entry)
	delete(l.byKey, e.key)
	l.bytes -= e.size()
	h.Account.Release(e.size())
}

// trim removes the oldest entry of a log for as long as mustGo is true for it.
func (h *Hub) trim(l *log, mustGo func(*entry) bool) {
	for at := l.entries.Front(); at != nil && mustGo(at.Value.(*entry)); at = l.entries.Front() {
		l.dropped = at.Value.(*entry).seq
		h.remove(l, at)
	}
}

// sweep drops the buffered commits that are older than MaxAge, and the logs that no watcher has
// polled for that long. It runs at most once a second.
func (h *Hub) sweep(now time.Time) {
	if now.Sub(h.swept) < time.Second {
		return
	}
	h.swept = now
	h.lengths = nil
	for prefix, l := range h.logs {
		if l.waiting == 0 && now.Sub(l.polled) > MaxAge {
			h.closeLog(prefix)
			continue
		}
		h.trim(l, func(e *entry) bool { return now.Sub(e.at) > MaxAge })
		h.addLength(len(prefix.Name))
	}
	h.isInUse.Store(len(h.logs) > 0)
}

func (h *Hub) addLength(n int) {
	if i, found := slices.BinarySearch(h.lengths, n); !found {
		h.lengths = slices.Insert(h.lengths, i, n)
	}
}

func (h *Hub) closeLog(prefix protocol.Key) {
	h.Account.Release(h.logs[prefix].bytes)
	delete(h.logs, prefix)
}

// openLog returns the log of recent commits for a watched key prefix, and creates it if necessary.
func (h *Hub) openLog(prefix protocol.Key) *log {
	if l := h.logs[prefix]; l != nil {
		return l
	}
	for other, l := range h.logs {
		if len(h.logs) < maxLogs {
			break
		}
		if l.waiting == 0 {
			h.closeLog(other)
		}
	}
	if h.logs == nil {
		h.logs = map[protocol.Key]*log{}
	}
	h.logs[prefix] = &log{id: rand.Uint64() | 1, byKey: map[string]*list.Element{}}
	h.addLength(len(prefix.Name))
	h.isInUse.Store(true)
	return h.logs[prefix]
}

// Poll returns the encoded Batch of the changes after a cursor, for the keys of prefix.Type whose names begin
// with prefix.Name. If there are none, it waits for one until ctx ends, but at most MaxWait.
func (h *Hub) Poll(ctx context.Context, prefix protocol.Key, after Cursor) []byte {
	parts, l, changed := h.collect(prefix, after, true)
	if changed != nil {
		select {
		case <-changed:
		case <-ctx.Done():
		case <-time.After(MaxWait):
		}
		parts, _, _ = h.collect(prefix, after, false)
		h.mu.Lock()
		l.waiting--
		h.mu.Unlock()
	}
	return slices.Concat(parts...)
}

// collect gathers the encoded commits after a watcher's cursor, as the parts of the answer to its
// poll. If there are none and mayWait is true, it counts the poll in l.waiting, and returns a
// channel that the next commit closes.
func (h *Hub) collect(prefix protocol.Key, after Cursor, mayWait bool) (parts [][]byte, l *log, changed chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	h.sweep(now)
	l = h.openLog(prefix)
	l.polled = now
	switch {
	case after.Log != l.id || after.Seq < l.dropped || after.Seq > l.last:
		// The cursor is not of this log, or changes after it were trimmed. Report a gap.
		return [][]byte{append(Cursor{l.id, l.last}.Append(nil), 1)}, l, nil
	case after.Seq == l.last && mayWait:
		l.waiting++
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		return nil, l, l.changed
	}
	// Search from the end, because a watcher usually lacks only the newest entries.
	var first *list.Element
	for at := l.entries.Back(); at != nil && at.Value.(*entry).seq > after.Seq; at = at.Prev() {
		first = at
	}
	// The first part has the next cursor, which is known only once the answer is full.
	parts = [][]byte{nil}
	for at, size := first, 0; at != nil && size < maxAnswerBytes; at = at.Next() {
		e := at.Value.(*entry)
		parts = append(parts, e.data)
		size = size + len(e.data)
		after.Seq = e.seq
	}
	parts[0] = append(after.Append(nil), 0)
	return parts, l, nil
}
