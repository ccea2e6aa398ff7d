package actor

import (
	"context"
	"iter"
	"time"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/rpc"
)

// Log is an append-only log for an actor's state, of up to 10 GiB. Handlers append to it in the commit of their
// other changes, and anybody can read and follow it; see LogOf. Each entry has an offset, which counts from 0.
//
// A Log must be a field of the state, or of a struct in it, and its type must not be Pinned. Only its latest
// entries are in the state. The others are in segments, which are spread over the cluster. They expire, and are
// deleted, saved and restored with the key. Assigning the zero value deletes the log. It cannot be copied.
//
// Watches, listings and change feeds have only First, Next and Cursor. Options.Migrate does not convert entries, so
// T may change only as a message may.
type Log[T any] struct{ container[host.LogKey, T] }

// LogEntry is an entry of a Log.
type LogEntry[T any] struct {
	// Cursor identifies the entry, for a LogReader to continue after or before it. It is opaque, and safe in a URL.
	// The cursors of a log sort as text in the order of their entries. After a restore or a declared loss, all
	// entries get later ones.
	Cursor   string    `json:"cursor"`
	Offset   uint64    `json:"offset"`
	Time     time.Time `json:"time"` // when it was appended
	Key      string    `json:"key"`
	Value    T         `json:"value"`
	Redacted bool      `json:"redacted,omitempty"` // if so, Key and Value are zero
}

// Append adds an entry, if the handler succeeds, and returns its offset. ctx must be the handler's context. key may
// be "". It says whom or what the entry is about, for RedactKey.
//
// Append fails with rpc.ErrRejected if the log is full, if the key has more than 1 KiB, or the encoded value more than
// 1 MiB. It fails with rpc.ErrOverloaded while a quarter of the limit for a state waits to move into segments,
// and with rpc.ErrUnavailable until an upgrade from an earlier version of Chainmail is final.
func (l *Log[T]) Append(ctx context.Context, key string, value T) (offset uint64, err error) {
	return host.AppendToLog(ctx, &l.container, key, &value)
}

// First returns the offset of the oldest entry that was not trimmed. It equals Next if there is none.
func (l *Log[T]) First() uint64 { return host.Read(&l.container).LogBounds().First }

// Next returns the offset that the next entry will get.
func (l *Log[T]) Next() uint64 { return host.Read(&l.container).LogBounds().Next }

// Cursor returns the cursor of the latest entry, or one that precedes the first if there has been none. A follower
// that begins there gets exactly the entries that were appended after this state.
func (l *Log[T]) Cursor() string {
	b := host.Read(&l.container).LogBounds()
	return logs.Cursor(b.Generation, b.Next-1) // it wraps for an empty log
}

// Trim removes the entries before an offset. A segment is deleted when all its entries are trimmed, so up to
// 512 KiB of them stay stored. To erase an entry, use Redact.
func (l *Log[T]) Trim(before uint64) {
	_ = host.Write(&l.container).ChangeLog(func(f *logs.Field) error { f.Trim(before); return nil })
}

// Redact erases the key and the value of an entry, which keeps its offset. Reads that begin after the commit get
// it with Redacted set. Its segment is rewritten shortly afterwards. A follower that has passed the entry is not told.
//
// Redact fails with rpc.ErrRejected if no entry has had the offset, and with rpc.ErrOverloaded while 256 redactions
// of the log have not reached their segments.
func (l *Log[T]) Redact(offset uint64) error {
	if next := l.Next(); offset >= next {
		return logs.Refuse(rpc.ErrRejected, "cannot redact offset %d of a log whose next offset is %d", offset, next)
	}
	return l.redact(logs.Redaction{From: offset, To: offset + 1})
}

// RedactKey is Redact for all entries that have been appended with a key. It visits the segments one after another.
func (l *Log[T]) RedactKey(key string) error {
	if len(key) > logs.MaxKeyBytes { // no entry has it
		return nil
	}
	return l.redact(logs.Redaction{To: l.Next(), IsByKey: true, Key: key})
}

func (l *Log[T]) redact(r logs.Redaction) error {
	return host.Write(&l.container).ChangeLog(func(f *logs.Field) error { return f.Redact(r) })
}

// Read yields the entries from an offset on, or from First if that is later. It is for the actor's own handlers, and
// includes what the running one has appended. ctx must be the handler's context. All but the latest entries take calls
// to their segments, for which the actor's other messages wait. An error ends the iteration.
func (l *Log[T]) Read(ctx context.Context, from uint64) iter.Seq2[LogEntry[T], error] {
	return l.read(ctx, from, logs.Forward)
}

// Backward is like Read, but yields the entries before an offset, the latest first. Pass Next to get all.
func (l *Log[T]) Backward(ctx context.Context, before uint64) iter.Seq2[LogEntry[T], error] {
	return l.read(ctx, before, logs.Backward)
}

func (l *Log[T]) read(ctx context.Context, offset uint64, d logs.Direction) iter.Seq2[LogEntry[T], error] {
	return func(yield func(LogEntry[T], error) bool) {
		log, entries, err := host.ReadOwnLog(ctx, &l.container, offset, d)
		if err != nil {
			yield(LogEntry[T]{}, err)
			return
		}
		decodeEntries[T](log, entries)(yield)
	}
}

func decodeEntries[T any](log *host.Log, entries iter.Seq2[logs.Entry, error]) iter.Seq2[LogEntry[T], error] {
	return func(yield func(LogEntry[T], error) bool) {
		for e, err := range entries {
			if isProgress := err == nil && e.Cursor == ""; isProgress {
				continue
			}
			out := LogEntry[T]{Cursor: e.Cursor, Offset: e.Offset, Time: e.Time, Key: e.Key, Redacted: e.Redacted}
			if err == nil && !e.Redacted {
				err = log.Decode(e, &out.Value)
			}
			if !yield(out, err) || err != nil {
				return
			}
		}
	}
}

// LogReader reads a Log of any key of an actor type, from a member or a client. It is safe for concurrent use. For
// permissions and interceptors, each read is a watch of the key.
//
// Its methods yield each committed entry once and in order. While the key or a segment is unavailable, they wait.
// An error ends the iteration: that of ctx, or rpc.ErrCompacted if the cursor is no longer valid, because the next
// entry was trimmed, the log was deleted or restored, or a declared loss has undone the cursor's entry. Then begin
// again with the cursor "". A text that is no cursor is rpc.ErrRejected. An entry that cannot be decoded comes with
// rpc.ErrFailed and its cursor. A key that does not exist has an empty log.
type LogReader[T any] struct{ logRef }

type logRef = host.LogRef

// LogOf returns the reader of the log whose address field returns. field is called once, with an empty state.
// Errors are reported by Check, or when a member starts.
func LogOf[S, T any](t *Type[S], field func(state *S) *Log[T]) *LogReader[T] {
	return &LogReader[T]{t.d.FindLog(func(state any) any { return field(state.(*S)) })}
}

// Read yields the entries after a cursor, or from the oldest on if it is "". It ends when it has yielded all that
// were committed before it began.
func (r *LogReader[T]) Read(ctx context.Context, a Asker, key, after string) iter.Seq2[LogEntry[T], error] {
	return r.read(ctx, a, key, after, logs.Forward)
}

// Backward yields the entries before a cursor, or all if it is "", the latest first. It ends with the oldest.
func (r *LogReader[T]) Backward(ctx context.Context, a Asker, key, before string) iter.Seq2[LogEntry[T], error] {
	return r.read(ctx, a, key, before, logs.Backward)
}

// Follow is like Read, but then waits for new entries, until ctx ends. To resume, pass the cursor of the last
// entry that was handled.
func (r *LogReader[T]) Follow(ctx context.Context, a Asker, key, after string) iter.Seq2[LogEntry[T], error] {
	return r.read(ctx, a, key, after, logs.Live)
}

func (r *LogReader[T]) read(ctx context.Context, a Asker, key, cursor string, d logs.Direction) iter.Seq2[LogEntry[T], error] {
	log := host.LogOf(r)
	return decodeEntries[T](log, log.Read(ctx, calls.Of(a), key, cursor, d))
}
