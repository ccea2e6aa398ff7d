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

// A feed has the last changes of all keys with a prefix. It is a key of type core.FeedType:
//
//	page              what it holds
//	feed              see feed
//	@past/N           an entry: a key and some of its changes, as for ParseEvents
//	@past.work/KEY    a key that may have changes that the feed lacks, see task
//
// Owners of keys tell the feed which keys are due. For each task, a collector takes the
// news of the key and brings them here. They count only if nobody has brought others meanwhile. So
// any number of collectors may work at the same time, at any members, and repeat what they do.
//
//	owner of a key ──@due──► feed ──@work──► collector ──@news──► owner of the key
//	                          ▲                 │
//	                          └─────@done───────┘
//
// A task ends when its key has heard that the feed has its changes, and has no others. Until then the
// task knows which changes the feed has. So the feed never takes a change twice.

// Methods of a feed, besides core.WatchMethod.
const (
	FeedDue  = "@due"          // the output of AppendDue
	FeedWork = core.WorkMethod // the name of the last task that the collector has got, or nothing; the answer is for ParseTasks
	FeedDone = core.DoneMethod // the output of AppendDone
	FeedTail = "@tail"         // the answer is for ParsePosition
)

// FeedBatch is the size from which on a message to or from a feed takes no further entry.
const FeedBatch = 1 << 20

const (
	feedPage   = "feed"
	workPrefix = core.HistoryPrefix + ".work/"
	// workBytes bounds the tasks. When there are too many, owners tell the feed later.
	workBytes = core.MaxOutboxBytes / 2
	// entryShift leaves 2^16 numbers for the changes of an entry.
	entryShift = 16
	// tasksAtOnce is how many tasks a collector gets.
	tasksAtOnce = 64
)

// feed is what a feed knows about its entries. A position in the feed is a stamp with its epoch. Its
// sequence number is that of an entry, and in the lowest bits how many changes of the entry come
// before the position.
type feed struct {
	born        core.Epoch // when it was first written; a feed that was lost begins again with another one
	first, next uint64     // entries that are kept, and the next one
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

// task is a key that may have changes that the feed lacks.
type task struct {
	key   string
	told  core.Stamp // the last change of the key that this task has brought; zero: none
	since core.Stamp // of the feed when told was set; what a collector has asked before that is outdated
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
	return core.Change{Name: taskName(t.key), Data: appendStamp(appendStamp(b, t.told), t.since)}
}

// put changes or adds a task. Its page gets a new stamp, so that no collector that has it now can end it.
func (f *feed) put(e *core.Execute, x *core.Executed, t task) {
	ch := t.page()
	if old, ok := e.State.Get(ch.Name); ok {
		f.work -= uint64(core.PageSize(old.Name, old.Data))
	}
	f.work += uint64(core.PageSize(ch.Name, ch.Data))
	x.Changes = append(x.Changes, ch)
}

// RunFeed runs a message of type core.FeedType.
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
		x.AppCode, x.Text = BadRequest, fmt.Sprintf("a feed has no method %q", e.Method)
	}
	if len(x.Changes) > 0 {
		x.Changes = append(x.Changes, f.page())
	}
	return x
}

// unwatched answers for a feed that has ended, and removes it. This member may also not have heard of a new
// one yet. Then there is nothing to remove.
func unwatched(e *core.Execute, x *core.Executed) {
	x.AppCode, x.Text, x.Body = Internal, fmt.Sprintf("%s is not known here", e.Key), []byte("unavailable") // see calls.ErrorClass
	if e.Method == core.WatchMethod {
		x.AppCode, x.Text, x.Body = PastGone, "the changes of these keys were not kept, because nobody has watched them for an hour or the log was formed again; watch without a token", nil
	}
	if _, ok := e.State.Get(feedPage); ok {
		x.Changes, x.Stop = []core.Change{{Delete: true}}, true
	}
}

// AppendDue encodes a message with which an owner tells a feed that a key is due. One message may have
// several keys.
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
		x.AppCode, x.Text, x.Body, x.Changes = Internal, fmt.Sprintf("%s is behind with too many keys", e.Key), []byte("overloaded"), nil
	}
}

// tasks answers a collector with the tasks after the last one that it has got. It begins again after the
// last task of all.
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
		b = appendStamp(b, t.told)
		if n++; n == tasksAtOnce {
			break
		}
	}
	return b
}

// tail answers with the position after the last entry.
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
	return core.Stamp{}, appErr(Internal, "cannot decode %d bytes as a position in a feed", len(b))
}

// entries answers a watcher, see Follower.Next. The answer has the position to continue from, and the
// entries of the watcher's keys before it, each with its number.
func (f *feed) entries(e *core.Execute, x *core.Executed) {
	r := newReader(e.Body)
	prefix, from := r.Bytes(), r.stamp()
	n := from.Seq >> entryShift
	if r.Bad() || from.Epoch != f.born || n < f.first || n > f.next {
		x.AppCode, x.Text = PastGone, "the changes after the token are not kept any more, or it belongs to another prefix; watch without a token, the first events then have the present states"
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

// done takes what a collector brings, see AppendDone. It ignores what is outdated.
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
	if lost { // no watcher can continue from before this
		for f.first < had {
			f.drop(e, x)
		}
		f.next++
		f.first, had = f.next, f.next
	}
	for _, t := range all {
		f.add(e, x, append(binenc.Append(nil, t.key), t.changes...), had)
		t.told, t.since = t.last, e.Next
		f.put(e, x, t.task)
	}
}

// add adds an entry. had is the number of the first one that this message has added.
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

// Task is the work on one key that may have changes that a feed lacks.
type Task struct {
	Name  string
	Key   string
	stamp core.Stamp
	told  core.Stamp
}

// ParseTasks decodes the answer to FeedWork. It has no tasks if there was no work for a while.
func ParseTasks(b []byte) (out []Task, err error) {
	r := newReader(b)
	for r.More() {
		out = append(out, Task{stamp: r.stamp(), Name: r.Text(), Key: r.Text(), told: r.stamp()})
	}
	if r.Bad() {
		return nil, appErr(Internal, "cannot decode %d bytes as tasks of a feed", len(b))
	}
	return out, nil
}

// Message returns the message with core.OutboxMethod that the task's key has to get.
func (t *Task) Message(feed uint64) []byte { return appendTake(nil, feed, t.told) }

// AppendDone encodes the answer of a task's key for FeedDone. One message may have several.
func AppendDone(b []byte, t *Task, answer []byte) []byte {
	b = binenc.Append(appendStamp(b, t.stamp), t.Name)
	return binenc.Append(b, answer)
}
