package member

import (
	"math"
	"sync"
	"time"

	"chainmail/engine/core"
)

// lateness measures how much longer a message was on its way than the quickest messages from the
// same sender. The clocks of members need not agree. Each message carries the time at its sender,
// and the receiver subtracts that from its own time. The smallest difference of the last seconds
// belongs to a message that did not wait. If a message has a larger difference, it has waited for
// the rest of the time, in queues or in a broken network.
//
// Without this, an old request that is delivered when the network works again would look new. It
// may have been repeated, taken effect and been forgotten meanwhile, and would then run twice.
type lateness struct {
	mu    sync.Mutex
	peers map[string]*distance
}

// distance is what this member knows about the difference between a sender's clock and its own.
type distance struct {
	start   uint64       // of the sender's process; each start has a clock of its own
	minimum [2]core.Time // smallest difference after since, and in the period before
	since   core.Time    // when the present period began
	at      core.Time    // when the last message arrived
}

const (
	// clockDrift is the largest drift between two clocks: one part in clockDrift of the time that
	// passes. The smallest distance grows by that much.
	clockDrift = 10000
	// distanceEvery is how often a new search for the smallest distance begins. An old value may be
	// wrong, because clocks stand still while a machine sleeps.
	distanceEvery = core.Time(10 * time.Second)
	// lateNoticed is the smallest delay that shortens a deadline. Smaller delays are normal on busy
	// machines. The age of a request follows a rule of its own: see core.Ask.Delayed.
	lateNoticed = 100 * time.Millisecond

	unknownDistance = core.Time(math.MaxInt64 / 2)
)

// remove drops what is known of a member.
func (l *lateness) remove(member string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.peers, member)
}

// of returns how late a message is. sent is the time at the sender when the message was sent, and
// now is the time at this member.
func (l *lateness) of(member string, start uint64, sent, now core.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[member]
	if p == nil || p.start != start {
		if l.peers == nil {
			l.peers = map[string]*distance{}
		}
		l.peers[member] = newDistance(start, sent, now)
		return 0
	}
	return p.late(sent, now)
}

// newDistance begins with the first message of a sender.
func newDistance(start uint64, sent, now core.Time) *distance {
	return &distance{start, [2]core.Time{now - sent, unknownDistance}, now, now}
}

// late returns how late a further message is.
func (p *distance) late(sent, now core.Time) time.Duration {
	d, drift := now-sent, (now-p.at)/clockDrift
	p.minimum[0], p.minimum[1], p.at = p.minimum[0]+drift, p.minimum[1]+drift, now
	if now-p.since > distanceEvery {
		p.minimum, p.since = [2]core.Time{unknownDistance, p.minimum[0]}, now
	}
	late := d - min(p.minimum[0], p.minimum[1])
	p.minimum[0] = min(p.minimum[0], d)
	return time.Duration(max(late, 0))
}

// aged corrects the times in a message that arrives late. The caller's deadline is earlier than the
// message says, and the request may be older.
func aged(a *core.Ask, late time.Duration) {
	if late > lateNoticed {
		a.Deadline -= core.Time(late)
	}
	a.Delayed(late)
}
