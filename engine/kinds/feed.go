package kinds

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// A feed is a log of the recent changes of all keys with a prefix. It is a key of type
// core.FeedType:
//
//	page              content
//	feed              the header, see type feed
//	@past/N           an entry: a key and some of its changes, as for ParseEvents
//	@past.work/KEY    a task: a key whose outbox may have pending changes
//
// The owner of a key notifies the feed when the key is due, that is, has pending changes in its
// outbox. The feed stores a task for it. For each task, a collector fetches the pending changes
// from the key and delivers them to the feed. The feed ignores a delivery if another one for that
// key was accepted in the meantime. So any number of collectors may run concurrently, on any
// members, and may retry.
//
//	owner of a key ──@due──► feed ──@work──► collector ──@news──► owner of the key
//	                          ▲                 │
//	                          └─────@done───────┘
//
// A task ends when its key has received the acknowledgement and has no further pending changes.
// Until then, the task records the last change that the feed has, so the feed never accepts a
// change twice.

// Methods of a feed, besides core.WatchMethod.
const (
	FeedDue  = "@due"          // adds tasks; the body is encoded by AppendDue
	FeedWork = core.WorkMethod // lists the tasks after the task name in the body, if any; see ParseTasks
	FeedDone = core.DoneMethod // delivers changes; the body is encoded by AppendDone
	FeedTail = "@tail"         // returns the end position; see ParsePosition
)

// FeedBatch is a soft limit on the size of a message to or from a feed, in bytes. Once it is
// reached, no further entry is added.
const FeedBatch = 1 << 20

const (
	feedPage   = "feed"
	workPrefix = core.HistoryPrefix + ".work/"
	// workBytes is the maximum total size of the tasks. Beyond it, FeedDue fails and owners retry
	// later.
	workBytes = core.MaxOutboxBytes / 2
	// entryShift is the number of low bits of a position that count the changes within an entry.
	entryShift = 16
	// maxTasksPerAnswer is the maximum number of tasks in one answer to FeedWork.
	maxTasksPerAnswer = 64
)

// feed is the header of a feed. A position in the feed is encoded as a stamp with the epoch born.
// The high bits of its sequence number are the number of an entry. The low entryShift bits are the
// number of changes in that entry that come before the position.
type feed struct {
	born        core.Epoch // epoch of the first write; differs after a feed was lost and recreated
	first, next uint64     // numbers of the oldest kept entry and of the next entry
	bytes, work uint64     // sizes of the entries and of the tasks
}

func feedOf(e *core.Execute) (f feed, x *core.Executed) {
	x = &core.Executed{Activation: e.Activation, Seq: e.Seq}
	p, ok := e.State.Get(feedPage)
	if !ok {
		return feed{born: e.Next.Epoch}, x
	}
	r := newReader(p.Data)
	return feed{r.epoch(), r.Number(), r.Number(), r.Number(), r.Number()}, x
}

func (f *feed) page() core.Change {
	b := appendEpoch(nil, f.born)
	for _, n := range [...]uint64{f.first, f.next, f.bytes, f.work} {
		b = binary.AppendUvarint(b, n)
	}
	return core.Change{Name: feedPage, Data: b}
}

func (f *feed) position(entry uint64) core.Stamp {
	return core.Stamp{Epoch: f.born, Seq: entry << entryShift}
}

func entryName(n uint64) string { return fmt.Sprintf("%s/%012x", core.HistoryPrefix, n) }

// task records that a key's outbox may have pending changes for the feed.
type task struct {
	key   string
	acked core.Stamp // last change of the key delivered under this task; zero: none
	since core.Stamp // the feed's stamp when acked was set; deliveries for an older task are stale
}

func taskName(key string) string {
	sum := sha256.Sum256([]byte(key))
	return workPrefix + hex.EncodeToString(sum[:16])
}

func parseTask(data []byte) task {
	r := newReader(data)
	return task{r.Text(), r.stamp(), r.stamp()}
}

func (t *task) page() core.Change {
	b := binenc.Append(nil, t.key)
	return core.Change{Name: taskName(t.key), Data: appendStamp(appendStamp(b, t.acked), t.since)}
}

// put adds or updates a task. Its page gets a new stamp, so a collector that read the task earlier
// cannot end it.
func (f *feed) put(e *core.Execute, x *core.Executed, t task) {
	ch := t.page()
	if old, ok := e.State.Get(ch.Name); ok {
		f.work -= uint64(core.PageSize(old.Name, old.Data))
	}
	f.work += uint64(core.PageSize(ch.Name, ch.Data))
	x.Changes = append(x.Changes, ch)
}

// RunFeed handles a message to a key of type core.FeedType.
func RunFeed(e *core.Execute) *core.Executed {
	f, x := feedOf(e)
	if len(e.Feeds) == 0 {
		unwatched(e, x)
		return x
	}
	switch e.Method {
	case core.TouchMethod, core.IdleMethod:
	case core.WatchMethod:
		f.entries(e, x)
	case FeedTail:
		f.tail(e, x)
	case FeedDue:
		f.due(e, x)
	case FeedWork:
		f.tasks(e, x)
	case FeedDone:
		f.done(e, x)
	default:
		x.AppCode, x.Text = core.AppInvalid, fmt.Sprintf("a feed has no method %q", e.Method)
	}
	if len(x.Changes) > 0 {
		x.Changes = append(x.Changes, f.page())
	}
	return x
}

// unwatched fails a message to a feed that is not in the placement. Either the feed has ended, and
// its state is deleted. Or it is new and this member has not learned of it yet, and there is
// nothing to delete.
func unwatched(e *core.Execute, x *core.Executed) {
	x.AppCode, x.Text = core.AppInvalid, fmt.Sprintf("%s is not known here", e.Key)
	x.Body = []byte("unavailable") // an rpc.Class, see calls.PassOn
	if e.Method == core.WatchMethod {
		x.AppCode, x.Text, x.Body = core.AppCompacted, "the changes of these keys were not kept, "+
			"because nobody has watched them for an hour or the log was formed again; watch without a token", nil
	}
	if _, ok := e.State.Get(feedPage); ok {
		x.Changes, x.Stop = []core.Change{{Delete: true}}, true
	}
}

// AppendDue appends a key to the body of a FeedDue message, which notifies a feed that the key has
// pending changes. One message may have several keys.
func AppendDue(b []byte, key string) []byte {
	return binenc.Append(b, key)
}

func (f *feed) due(e *core.Execute, x *core.Executed) {
	for r := newReader(e.Body); r.More(); {
		t := task{key: r.Text(), since: e.Next}
		if p, ok := e.State.Get(taskName(t.key)); ok {
			t = parseTask(p.Data)
		}
		f.put(e, x, t)
	}
	if f.work > workBytes {
		x.AppCode, x.Text = core.AppInvalid, fmt.Sprintf("%s is behind with too many keys", e.Key)
		x.Body, x.Changes = []byte("overloaded"), nil
	}
}

// tasks handles FeedWork. It returns the tasks after the last one that the collector has received,
// and wraps around at the end.
func (f *feed) tasks(e *core.Execute, x *core.Executed) {
	if x.Body = f.tasksAfter(e.State, string(e.Body)); len(x.Body) == 0 {
		x.Body = f.tasksAfter(e.State, "")
	}
	x.Waits = len(x.Body) == 0
}

func (f *feed) tasksAfter(state core.Pages, name string) (b []byte) {
	n := 0
	for p := range state.Under(workPrefix, name) {
		t := parseTask(p.Data)
		b = binenc.Append(binenc.Append(appendStamp(b, p.Stamp), p.Name), t.key)
		b = appendStamp(b, t.acked)
		if n++; n == maxTasksPerAnswer {
			break
		}
	}
	return b
}

// tail handles FeedTail. It returns the position after the last entry.
func (f *feed) tail(e *core.Execute, x *core.Executed) {
	if _, ok := e.State.Get(feedPage); !ok {
		x.Changes = append(x.Changes, f.page())
	}
	x.Body = appendStamp(nil, f.position(f.next))
}

// ParsePosition decodes the answer to FeedTail.
func ParsePosition(b []byte) (core.Stamp, error) {
	r := newReader(b)
	if at := r.stamp(); !r.Bad() {
		return at, nil
	}
	return core.Stamp{}, core.Errorf(core.AppInvalid, "cannot decode %d bytes as a position in a feed", len(b))
}

// entries handles a watcher's request, see Follower.Next. The answer is the position to continue
// from, followed by the entries up to there that match the watcher's prefix, each with its number.
func (f *feed) entries(e *core.Execute, x *core.Executed) {
	r := newReader(e.Body)
	prefix, from := r.Bytes(), r.stamp()
	n := from.Seq >> entryShift
	if r.Bad() || from.Epoch != f.born || n < f.first || n > f.next {
		x.AppCode, x.Text = core.AppCompacted, "the changes after the token are not kept any more, "+
			"or it belongs to another prefix; watch without a token, the first events then have the present states"
		return
	}
	if x.Waits = n == f.next; x.Waits {
		return
	}
	var entries []byte
	for ; n < f.next && len(entries) < FeedBatch; n++ {
		p, _ := e.State.Get(entryName(n))
		if entry := newReader(p.Data); bytes.HasPrefix(entry.Bytes(), prefix) {
			entries = binenc.Append(binenc.AppendNumber(entries, n), p.Data)
		}
	}
	x.Body = append(appendStamp(nil, f.position(n)), entries...)
}

// done handles FeedDone. It appends the changes that a collector delivers, and ends the tasks of
// keys that have none. It ignores stale deliveries. See AppendDone.
func (f *feed) done(e *core.Execute, x *core.Executed) {
	type result struct {
		task
		changes []byte
		last    core.Stamp
	}
	var all []result
	lost := false
	for r := newReader(e.Body); r.More(); {
		stamp, name, changes := r.stamp(), r.Text(), r.Bytes()
		p, ok := e.State.Get(name)
		switch {
		case !ok || stamp.Less(parseTask(p.Data).since):
		case len(changes) == 0 && p.Stamp != stamp: // the key has become due again
		case len(changes) == 0:
			f.work -= uint64(core.PageSize(p.Name, p.Data))
			x.Changes = append(x.Changes, core.Change{Name: name, Delete: true})
		default:
			if events, err := ParseEvents(changes[1:]); err == nil && len(events) > 0 {
				all = append(all, result{parseTask(p.Data), changes[1:], events[len(events)-1].Stamp})
				lost = lost || changes[0] == someLost
			}
		}
	}
	had := f.next
	if lost { // the feed has a gap, so invalidate all earlier positions
		for f.first < had {
			f.drop(e, x)
		}
		f.next++
		f.first, had = f.next, f.next
	}
	for _, t := range all {
		f.add(e, x, append(binenc.Append(nil, t.key), t.changes...), had)
		t.acked, t.since = t.last, e.Next
		f.put(e, x, t.task)
	}
}

// add appends an entry, and drops old ones to stay within historyBytes. had is the number of the
// first entry added by the current message. Entries from there on are not dropped.
func (f *feed) add(e *core.Execute, x *core.Executed, data []byte, had uint64) {
	name := entryName(f.next)
	size := uint64(core.PageSize(name, data))
	for f.first < had && f.bytes+size > historyBytes {
		f.drop(e, x)
	}
	f.next++
	f.bytes += size
	x.Changes = append(x.Changes, core.Change{Name: name, Data: data})
}

// drop removes the oldest entry.
func (f *feed) drop(e *core.Execute, x *core.Executed) {
	name := entryName(f.first)
	p, _ := e.State.Get(name)
	f.bytes -= uint64(core.PageSize(name, p.Data))
	f.first++
	x.Changes = append(x.Changes, core.Change{Name: name, Delete: true})
}

// Task tells a collector to fetch the pending changes of one key for a feed.
type Task struct {
	Name  string
	Key   string
	stamp core.Stamp
	acked core.Stamp
}

// ParseTasks decodes the answer to FeedWork. It returns no tasks if the request timed out without
// work.
func ParseTasks(b []byte) (out []Task, err error) {
	r := newReader(b)
	for r.More() {
		out = append(out, Task{stamp: r.stamp(), Name: r.Text(), Key: r.Text(), acked: r.stamp()})
	}
	if r.Bad() {
		return nil, core.Errorf(core.AppInvalid, "cannot decode %d bytes as tasks of a feed", len(b))
	}
	return out, nil
}

// Message returns the body of the core.OutboxMethod message to send to the task's key.
func (t *Task) Message(feed uint64) []byte { return appendTake(nil, feed, t.acked) }

// AppendDone appends a key's answer to Task.Message to the body of a FeedDone message. One message
// may have several answers.
func AppendDone(b []byte, t *Task, answer []byte) []byte {
	b = binenc.Append(appendStamp(b, t.stamp), t.Name)
	return binenc.Append(b, answer)
}
