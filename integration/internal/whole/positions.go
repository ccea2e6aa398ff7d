package whole

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	"chainmail/actor"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/syncx"
	"chainmail/rpc"
	"chainmail/topic"
)

// stream is a topic or a log of rising numbers.
type stream interface {
	typeName() string
	add(ctx context.Context, a actor.Asker, number int) error
	// read yields the entries after a position, or all for "", and waits for more.
	read(ctx context.Context, a actor.Asker, after string) iter.Seq2[streamEntry, error]
	// resume returns where a reader continues after rpc.ErrCompacted.
	resume(ctx context.Context, a actor.Asker, invalid string) (string, error)
}

// streamEntry is a number, and what a reader stores to continue after it.
type streamEntry struct {
	number   int
	position string
}

// topicStream is a stream whose positions are offsets.
type topicStream struct{}

// numbers keeps its events through the jumps of clocks.
var numbers = topic.New[int]("numbers", topic.Options{Partitions: 1, Retention: 365 * 24 * time.Hour})

func (topicStream) typeName() string { return numbers.Name() }

func (topicStream) add(ctx context.Context, a actor.Asker, number int) error {
	return numbers.PublishBatch(ctx, a, []topic.Record[int]{{Value: number}})
}

func (topicStream) read(ctx context.Context, a actor.Asker, after string) iter.Seq2[streamEntry, error] {
	return func(yield func(streamEntry, error) bool) {
		from, _ := topic.ParseOffsets(after) // it is a result of String
		for e, err := range numbers.Read(ctx, a, from) {
			if !yield(streamEntry{e.Value, topic.Offsets{0: e.Offset + 1}.String()}, err) {
				return
			}
		}
	}
}

func (topicStream) resume(ctx context.Context, a actor.Asker, invalid string) (string, error) {
	from, _ := topic.ParseOffsets(invalid)
	info, err := numbers.Describe(ctx, a)
	return info.Resume(from).String(), err
}

// logStream is a stream whose positions are cursors.
type logStream struct{}

type diary struct{ Days actor.Log[int] }

const diaryKey = "d"

var (
	diaries   = actor.NewType("diary", actor.Options[diary]{})
	diaryDays = actor.LogOf(diaries, func(d *diary) *actor.Log[int] { return &d.Days })
	addDay    = actor.Handle(diaries, "add", func(ctx context.Context, d *diary, number int) (uint64, error) {
		return d.Days.Append(ctx, "", number)
	})
)

func (logStream) typeName() string { return diaries.Name() }

func (logStream) add(ctx context.Context, a actor.Asker, number int) error {
	_, err := addDay.Ask(ctx, a, diaryKey, number)
	return err
}

func (logStream) read(ctx context.Context, a actor.Asker, after string) iter.Seq2[streamEntry, error] {
	return func(yield func(streamEntry, error) bool) {
		for e, err := range diaryDays.Follow(ctx, a, diaryKey, after) {
			if !yield(streamEntry{e.Value, e.Cursor}, err) {
				return
			}
		}
	}
}

func (logStream) resume(context.Context, actor.Asker, string) (string, error) { return "", nil }

// streamUser adds to a stream, saves and restores it, and reads it from a stored position. It keeps that position
// through restores and declared losses. It must be told if those have undone what it has read, and must never skip
// what was added afterwards.
type streamUser struct {
	*worker
	stream stream

	saved     []raw.SavedKey
	savedUpTo int // no higher number is in saved

	at         streamEntry    // the last entry that was read
	mustBeTold bool           // a restore has undone that entry
	unread     []int          // acknowledged since the last restore, in order
	unreadFrom phase          // when the first of unread was added
	issued     map[string]int // the number that was read at each position
}

func (f *featureRun) newStreamUser(i uint64, s stream) *streamUser {
	w := &worker{f: f, key: s.typeName(), rnd: rand.New(rand.NewPCG(f.script.Seed, 6000+i))}
	return &streamUser{worker: w, stream: s, issued: map[string]int{}}
}

func (u *streamUser) run(ctx context.Context) {
	for syncx.Sleep(ctx, 2*u.f.script.WorkerPause) {
		switch k := u.rnd.IntN(20); {
		case k == 0:
			if keys, err := u.f.save(u.stream.typeName()); err == nil {
				u.saved = keys
				u.savedUpTo = u.n
			}
		case k == 1 && len(u.saved) > 0:
			began := u.f.phase()
			u.f.restore(u.saved, restore.Options{Type: u.stream.typeName(), Overwrite: true})
			u.unread = nil
			u.mustBeTold = u.at.number > u.savedUpTo && !u.f.lostSince(began)
			u.unreadFrom = began
		case k < 7:
			u.read(ctx)
		default:
			u.add()
		}
	}
}

func (u *streamUser) add() {
	u.n++
	u.allowLosses()
	add := func(ctx context.Context, a actor.Asker) error { return u.stream.add(ctx, a, u.n) }
	if u.ask("add to", add) == nil {
		u.unread = append(u.unread, u.n)
	}
}

// allowLosses forgets what a declared loss may have taken.
func (u *streamUser) allowLosses() {
	if now := u.f.phase(); u.f.lostSince(u.unreadFrom) {
		u.unread = nil
		u.mustBeTold = false
		u.unreadFrom = now
	}
}

// read continues at the stored position. Sometimes it reads the whole stream, only to compare the positions.
func (u *streamUser) read(ctx context.Context) {
	var through actor.Asker = u.f.client
	if n := u.f.node(u.rnd.Int()); n != nil && u.rnd.IntN(2) == 0 {
		through = n
	}
	ctx, done := context.WithTimeout(ctx, u.f.script.WorkerPause)
	defer done()
	from, isAside := u.at.position, u.rnd.IntN(5) == 0
	if isAside {
		from = ""
	}
	for e, err := range u.stream.read(ctx, through, from) {
		switch {
		case errors.Is(err, rpc.ErrCompacted) && !isAside:
			if position, err := u.stream.resume(ctx, through, from); err == nil {
				u.at = streamEntry{position: position}
				u.mustBeTold = false
			}
		case errors.Is(err, rpc.ErrRejected):
			u.report("the position %q is refused with %v, want rpc.ErrCompacted", from, err)
		case err == nil:
			u.checkPosition(e)
			if !isAside {
				u.advance(e)
			}
		}
	}
}

func (u *streamUser) checkPosition(e streamEntry) {
	if before, ok := u.issued[e.position]; ok && before != e.number {
		u.report("the position %s was issued for %d and for %d", e.position, before, e.number)
	}
	u.issued[e.position] = e.number
}

func (u *streamUser) advance(e streamEntry) {
	u.allowLosses()
	switch {
	case u.mustBeTold:
		u.report("the reader got %+v after %+v, which a restore has undone", e, u.at)
	case len(u.unread) > 0 && u.unread[0] < e.number:
		u.report("the reader got %+v after %+v, and has skipped %d", e, u.at, u.unread[0])
	case len(u.unread) > 0 && u.unread[0] == e.number:
		u.unread = u.unread[1:]
	}
	u.at = e
}

func (u *streamUser) report(format string, args ...any) {
	u.f.found.add("position", "%s: %s", u.key, fmt.Sprintf(format, args...))
}
