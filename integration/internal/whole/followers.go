package whole

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/internal/actors/logs"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	// chatFollowers is so many that two of them often share a poll.
	chatFollowers = 4
	// maxFollowerLag is how long a post may take to a follower. A poll at a former owner has to time out.
	maxFollowerLag = 2 * defaultTimeout
)

type chatEntry = actor.LogEntry[chatPost]

// chatReader reads the log of a chat. It checks each read against a state from before it, and one from after it.
type chatReader struct {
	*world
	rnd   *rand.Rand
	began phase       // since when it uses its chat
	marks []chatEntry // where its reads have ended; their cursors may be invalid by now
}

// logRead is one call of Read, Backward or Follow.
type logRead struct {
	through   actor.Asker
	direction logs.Direction
	from      chatEntry // zero: no cursor
	limit     int       // of entries; 0: none
	timeout   time.Duration

	before, after chatModel
	entries       []chatEntry // without their texts
	err           error
}

func (w *world) newChatReader(number uint64) *chatReader {
	return &chatReader{world: w, rnd: rand.New(rand.NewPCG(w.script.Seed, 4000+number))}
}

// useCurrentChat returns the key of the chat. After a declared loss, the reader begins again with another one.
func (r *chatReader) useCurrentChat() string {
	if now := r.phase(); chatKey(now) != chatKey(r.began) {
		r.began = now
		r.marks = nil
	}
	return chatKey(r.began)
}

// model returns the state of the chat, or false if ctx ends first.
func (r *chatReader) model(ctx context.Context) (chatModel, bool) {
	for {
		if all := r.running(); len(all) > 0 {
			call, done := context.WithTimeout(ctx, defaultTimeout)
			m, err := chatPrograms[0].get.Ask(call, all[rand.IntN(len(all))].node, chatKey(r.began), actor.None{})
			done()
			if err == nil {
				return m, true
			}
		}
		if !syncx.Sleep(ctx, time.Second) {
			return chatModel{}, false
		}
	}
}

// readSome reads a few entries in any direction, from an end or from an earlier cursor.
func (r *chatReader) readSome(ctx context.Context, through actor.Asker, before chatModel) {
	x := &logRead{through: through, direction: pick(r.rnd, logs.Forward, logs.Backward, logs.Live), before: before,
		limit: 1 + r.rnd.IntN(keptPosts/2), timeout: time.Second}
	if n := len(r.marks); n > 0 && r.rnd.IntN(3) > 0 {
		x.from = r.marks[max(n-1-r.rnd.IntN(5), 0)]
	}
	r.read(ctx, x)
	if errors.Is(x.err, rpc.ErrCompacted) {
		r.marks = nil
	} else if len(x.entries) > 0 {
		r.marks = append(r.marks, x.last())
	}
}

// followChats follows the chat until ctx ends. Every few seconds, it resumes at any member or at the client.
func (f *featureRun) followChats(ctx context.Context, r *chatReader) {
	for syncx.Sleep(ctx, pick(r.rnd, time.Millisecond, time.Millisecond, 3*time.Second)) {
		r.useCurrentChat()
		x := &logRead{through: f.client, direction: logs.Live, timeout: time.Duration(1+r.rnd.IntN(5000)) * time.Millisecond}
		if n := f.node(r.rnd.Int()); n != nil && r.rnd.IntN(3) > 0 {
			x.through = n
		}
		if len(r.marks) > 0 {
			x.from = r.marks[0]
		}
		x.before, _ = r.model(ctx)
		// Some reads last so long that they must reach a state which was committed while they waited.
		began, served := f.phase(), f.serves(x.through)
		var goal chatModel
		var hasGoal bool
		var asking sync.WaitGroup
		if wait := x.timeout; r.rnd.IntN(3) == 0 {
			x.timeout += time.Second + maxFollowerLag
			asking.Go(func() {
				ctx, done := context.WithTimeout(ctx, wait+time.Second)
				defer done()
				syncx.Sleep(ctx, wait)
				goal, hasGoal = r.model(ctx)
			})
		}
		isChecked := r.read(ctx, x)
		asking.Wait()
		mustProgress := served && f.serves(x.through) && f.noFaultSince(began) && !f.script.limitsQueues()
		if isChecked && hasGoal && mustProgress && errors.Is(x.err, context.DeadlineExceeded) && !x.hasReached(goal) {
			f.found.add("follower", "a follower lags by %s without a fault: %s; want %+v", maxFollowerLag, x, goal)
		}
		r.marks = []chatEntry{x.last()}
		if errors.Is(x.err, rpc.ErrCompacted) {
			r.marks = nil
		}
	}
}

// read carries out x, and reports whether it could check the result.
func (r *chatReader) read(ctx context.Context, x *logRead) bool {
	posts := chatPrograms[0].posts
	begin := map[logs.Direction]func(context.Context, actor.Asker, string, string) iter.Seq2[chatEntry, error]{
		logs.Forward: posts.Read, logs.Backward: posts.Backward, logs.Live: posts.Follow}[x.direction]
	reading, done := context.WithTimeout(ctx, x.timeout)
	defer done()
	stallAt := r.rnd.IntN(keptPosts) // so that others move the shared ring on, and the log is trimmed meanwhile
	for e, err := range begin(reading, x.through, chatKey(r.began), x.from.Cursor) {
		if err != nil {
			x.err = err
			break
		}
		if len(x.entries) == stallAt {
			time.Sleep(time.Second)
		}
		if hasText := strings.HasPrefix(e.Value.Text, postText(e.Value.ID)); hasText == e.Redacted {
			r.found.add("log", "got the entry %.100v, want either its text or a redaction", e)
		}
		e.Value.Text = ""
		x.entries = append(x.entries, e)
		if len(x.entries) == x.limit {
			break
		}
	}
	after, isKnown := r.model(ctx)
	if !isKnown || ctx.Err() != nil || r.lostSince(r.began) {
		return false
	}
	x.after = after
	if wrong := x.checkEntries(); wrong != "" {
		r.found.add("log", "%s: %s", wrong, x)
	} else if wrong := x.checkEnd(); wrong != "" {
		r.found.add("cursor", "%s: %s", wrong, x)
	}
	return true
}

func (x *logRead) String() string {
	var got []string
	for _, e := range x.entries {
		got = append(got, fmt.Sprintf("%d:%d", e.Offset, e.Value.ID))
	}
	return fmt.Sprintf("a read in direction %d from %q through a %T got %v up to %q, and %v; before it the log was %+v, and then %+v",
		x.direction, x.from.Cursor, x.through, got, x.last().Cursor, x.err, x.before, x.after)
}

// last returns the entry at which the read would resume.
func (x *logRead) last() chatEntry {
	if n := len(x.entries); n > 0 {
		return x.entries[n-1]
	}
	return x.from
}

// isOf reports whether e has a cursor of the generation of m.
func isOf(e chatEntry, m chatModel) bool {
	return e.Cursor != "" && generationOf(e.Cursor) == m.Generation
}

// isValid reports whether the read may continue from e in the state m, which is not older than e.
func (x *logRead) isValid(e chatEntry, m chatModel) bool {
	return isOf(e, m) && (x.direction == logs.Backward || int(e.Offset)+1 >= m.First)
}

// checkEntries returns what is wrong with the entries of the read, or "".
func (x *logRead) checkEntries() string {
	previous := x.from
	for _, e := range x.entries {
		early, late := previous, e
		if x.direction == logs.Backward {
			early, late = e, previous
		}
		offset := int(e.Offset)
		switch {
		case previous.Cursor == "":
			if !x.beginsAtEnd(e) {
				return "it does not begin at the end of the log"
			}
		case generationOf(early.Cursor) != generationOf(late.Cursor):
			return "it continues in another log"
		case early.Offset+1 != late.Offset || !early.Redacted && !late.Redacted && early.Value.ID != late.Value.PreviousID:
			return fmt.Sprintf("offset %d follows %d", e.Offset, previous.Offset)
		}
		if m := x.before; isOf(e, m) && offset < len(m.IDs) && (offset < m.First || !e.Redacted && e.Value.ID != m.IDs[offset]) {
			return fmt.Sprintf("offset %d was trimmed, redacted or another post before the read", offset)
		}
		if m := x.after; isOf(e, m) && !m.hasCommitted(e) {
			return fmt.Sprintf("offset %d was not committed like that", offset)
		}
		previous = e
	}
	return ""
}

// beginsAtEnd reports whether e may be the first entry of a read without a cursor.
func (x *logRead) beginsAtEnd(e chatEntry) bool {
	if x.direction == logs.Backward {
		return !isOf(e, x.before) || int(e.Offset)+1 >= len(x.before.IDs)
	}
	return !isOf(e, x.after) || int(e.Offset) <= x.after.First
}

// hasCommitted reports whether e is an entry of m, or was one before a redaction.
func (m chatModel) hasCommitted(e chatEntry) bool {
	if int(e.Offset) >= len(m.IDs) {
		return false
	}
	id := m.IDs[e.Offset]
	if e.Redacted { // until a restore reaches a segment, that has its later redactions
		return id < 0 || m.Generation != m.Created
	}
	return e.Value.ID == max(id, -id)
}

// checkEnd returns what is wrong with the way in which the read has ended, or "".
func (x *logRead) checkEnd() string {
	last := x.last()
	isUnchanged := x.before.Generation != "" && x.before.Generation == x.after.Generation && x.before.First == x.after.First
	wasInvalid := x.from.Cursor != "" && !x.isValid(x.from, x.before)
	switch {
	case wasInvalid && (x.err == nil || len(x.entries) > 0):
		return "it has accepted an invalid cursor"
	case errors.Is(x.err, rpc.ErrCompacted):
		if x.isValid(last, x.after) || last.Cursor == "" && isUnchanged {
			return "it has refused a valid cursor"
		}
	case errors.Is(x.err, context.DeadlineExceeded) || errors.Is(x.err, rpc.ErrClosed):
	case x.err != nil:
		return "it has failed"
	case x.limit > 0 && len(x.entries) == x.limit:
	case x.direction == logs.Live || !x.hasReached(x.before):
		return "it has ended early"
	}
	return ""
}

// hasReached reports whether the read has all entries of a state that was committed before its end.
func (x *logRead) hasReached(m chatModel) bool {
	last := x.last()
	switch {
	case last.Cursor == "":
		return m.Generation != x.after.Generation || x.after.First >= len(m.IDs)
	case !isOf(last, m): // the entry is of a later log, or else the read should have been refused
		return !isOf(last, x.before) || x.direction != logs.Live
	case x.direction == logs.Backward:
		return !isOf(last, x.after) || int(last.Offset) <= x.after.First
	}
	return int(last.Offset)+1 >= len(m.IDs)
}
