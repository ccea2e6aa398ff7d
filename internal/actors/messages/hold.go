package messages

import (
	"bytes"
	"fmt"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// heldError is the error of a dead letter that Hold has made.
const heldError = "it was restored from a snapshot, and may have taken effect since; retry or discard it"

// IsUpkeep reports whether a page keeps other keys in step with what its key has committed: it is a cursor, a pending
// erasure, or a message to a feed, a segment or a claim. A restore that holds work does not set such pages back. With
// saved ones a message would run again, and without the live ones a feed would lose a change.
func IsUpkeep(page string, data []byte) bool {
	m, status, err := Parse(page, data)
	if status == "" {
		return strings.HasPrefix(page, protocol.PendingPrefix) || page == protocol.WaitingErasurePage
	}
	isStore := protocol.IsSegmentType(m.To.Type) || m.Method == protocol.TopicStoreMethod || m.Method == protocol.TopicStoredMethod
	// Runs and subscriptions tag their internal messages, which make them go on.
	return err == nil && status != Dead && protocol.IsInternal(m.Method) && (m.Tag == "" || isStore)
}

// Hold changes the saved pages of e's key so that a restore repeats none of their work, and returns the numbers of dead
// letters and of reminders that skip ticks. The result does not depend on when it is called, unless more work has become due.
//
// Work that the key still has cannot have run, and stays as it is. So does a reminder that is not due, which belongs to
// the state. Other messages and reminders become dead letters, except that a reminder that repeats skips its past ticks.
func Hold(e *protocol.Execute, saved map[string][]byte, now due.Wall, next Schedule) (deadLetters, skippedTicks int) {
	var held []Message
	for page, data := range saved {
		live, isLive := e.State.Data(page)
		isPending := isLive && bytes.Equal(live, data)
		m, status, err := ParseListed(e.Key, page, data)
		switch name, isReminder := strings.CutPrefix(page, due.ReminderPrefix); {
		case IsUpkeep(page, data):
			delete(saved, page)
		case status == "" || status == Dead || isPending || err != nil: // what cannot be decoded cannot run
		case isReminder && protocol.IsInternal(m.Method): // it belongs to the state; see host.Type.Pause
		case isReminder:
			r, _ := ParseReminder(data)
			if r.repeats() && r.Planned <= now {
				skippedTicks++
			}
			held = append(held, r.skipPast(e.Key, name, now, next)...)
			saved[page] = encode(&r)
			if r.Planned == 0 {
				delete(saved, page)
			}
		default: // also a delayed message that is not due, because the cluster time may have gone back since it ran
			held = append(held, m)
			delete(saved, page)
		}
	}
	return addHeld(e, saved, held), skippedTicks
}

// HoldTimers is like Hold for the reminders of internal methods, whether they are due or not.
func HoldTimers(e *protocol.Execute, saved map[string][]byte) (deadLetters int) {
	var held []Message
	for page, data := range saved {
		if m, _, _ := ParseListed(e.Key, page, data); strings.HasPrefix(page, due.ReminderPrefix) && protocol.IsInternal(m.Method) {
			held = append(held, m)
			delete(saved, page)
		}
	}
	return addHeld(e, saved, held)
}

func addHeld(e *protocol.Execute, saved map[string][]byte, held []Message) int {
	for _, m := range held {
		m.Error = heldError
		saved[protocol.DeadLetterPrefix+m.ID] = encodeFor(&m, e.Cluster)
	}
	return len(held)
}

// skipPast changes r to the reminder for its first tick after now, which is not planned if there is none. It returns
// the messages of the skipped ticks that do not repeat.
func (r *Reminder) skipPast(key protocol.Key, name string, now due.Wall, next Schedule) (skipped []Message) {
	for r.Planned != 0 && r.Planned <= now {
		if !r.repeats() {
			m := r.message(key, name)
			m.ID = fmt.Sprintf("%s:%x", m.ID, uint64(r.Planned)) // an earlier tick may have failed
			skipped = append(skipped, m)
		}
		successor, hasSuccessor := ParseReminder([]byte(r.attempts.ID))
		r.Planned = next(r, now)
		r.attempts = Attempts{}
		if hasSuccessor {
			*r = successor
		}
	}
	return skipped
}
