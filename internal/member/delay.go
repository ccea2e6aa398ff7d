package member

import (
	"math"
	"sync"
	"time"

	"chainmail/engine/protocol"
)

// delayMeter measures the extra delay of a message: how much longer it was in transit than the
// fastest recent message from the same sender. It needs no synchronized clocks. Each message
// carries the sender's time, and the receiver subtracts that from its own time to get an offset.
// The smallest recent offset belongs to a message that was not delayed. Anything above that
// minimum is time spent in queues or in a network outage.
//
// Without this, an old request that is delivered after an outage would look new. Meanwhile a retry
// of it may have run, and its entry in the dedup table may have expired. The request would then
// run twice.
type delayMeter struct {
	mu    sync.Mutex
	peers map[string]*clockOffset
}

// clockOffset is the baseline against which one sender's messages count as delayed: their smallest
// recent difference between receive time and send time.
type clockOffset struct {
	start   uint64           // identifies the sender's process; each process has its own clock
	minimum [2]protocol.Time // smallest offset in the current and in the previous period
	since   protocol.Time    // when the current period began
	at      protocol.Time    // when the last message arrived
}

const (
	// clockDrift bounds the assumed drift between two clocks to 1/clockDrift of the elapsed time.
	// The minimum offset is raised at that rate.
	clockDrift = 10000
	// offsetPeriod is the length of a period over which the minimum offset is taken. Old minimums
	// must expire, because a monotonic clock stops while its machine is suspended.
	offsetPeriod = protocol.Time(10 * time.Second)
	// maxIgnoredDelay is the delay above which a message's deadline is shortened. Smaller delays are
	// normal on busy machines. The age of a request is adjusted separately; see protocol.Ask.Delayed.
	maxIgnoredDelay = 100 * time.Millisecond

	unknownOffset = protocol.Time(math.MaxInt64 / 2)
)

// remove deletes the baseline for measuring message delays from a member that has left.
func (l *delayMeter) remove(member string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.peers, member)
}

// measure returns how much longer a message was in transit than the fastest recent one from the
// same member, and updates that baseline. start identifies the sender's process, sent is the send
// time on the sender's clock, and now is the time on this member's clock.
func (l *delayMeter) measure(member string, start uint64, sent, now protocol.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.peers[member]
	if p == nil || p.start != start {
		if l.peers == nil {
			l.peers = map[string]*clockOffset{}
		}
		l.peers[member] = newClockOffset(start, sent, now)
		return 0
	}
	return p.measure(sent, now)
}

// newClockOffset starts measuring the transit delays of a sender's messages, with its first
// message as the baseline.
func newClockOffset(start uint64, sent, now protocol.Time) *clockOffset {
	return &clockOffset{start, [2]protocol.Time{now - sent, unknownOffset}, now, now}
}

// measure returns how much longer a message was in transit than the sender's fastest recent one,
// and updates that baseline.
func (p *clockOffset) measure(sent, now protocol.Time) time.Duration {
	d, drift := now-sent, (now-p.at)/clockDrift
	p.minimum[0], p.minimum[1], p.at = p.minimum[0]+drift, p.minimum[1]+drift, now
	if now-p.since > offsetPeriod {
		p.minimum = [2]protocol.Time{unknownOffset, p.minimum[0]}
		p.since = now
	}
	late := d - min(p.minimum[0], p.minimum[1])
	p.minimum[0] = min(p.minimum[0], d)
	return time.Duration(max(late, 0))
}

// applyDelay accounts for the extra time that a call has spent in transit: it increases the age of
// the request and, unless the delay is small, moves its deadline earlier.
func applyDelay(a *protocol.Ask, late time.Duration) {
	if late > maxIgnoredDelay {
		a.Deadline -= protocol.Time(late)
	}
	a.Delayed(late)
}
