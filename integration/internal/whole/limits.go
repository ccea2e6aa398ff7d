package whole

import (
	"cmp"
	"sync"
	"time"

	"chainmail"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/rpc"
)

const (
	// valueOverhead is an upper bound for what a message or a state needs for a value besides its
	// bytes: names, lengths and an expected stamp.
	valueOverhead = 256
	// jobOverhead is an upper bound for the size of a job in a message.
	jobOverhead = 256
	// entryOverhead is an upper bound for the size of a request in the state of a ledger.
	entryOverhead = 64
)

// limitModel predicts what the limits may refuse. It tracks the messages of all callers that may be
// queued, and assumes that all of them are queued at one member. So a refusal is correct if the
// queued messages reached a limit at some time during the call.
type limitModel struct {
	script *Script

	mu       sync.Mutex
	open     map[*message]bool
	closedAt map[*chainmail.Node]time.Time // when a call first failed because the node was closed

	repairsEnd time.Time // see expectRepairs

	messages, bytes int            // of open
	at              map[string]int // messages by key
}

// message is a message of a caller, with the peak number of others that may have been queued at the
// same time.
type message struct {
	from  *chainmail.Node
	keys  []string // where it waits: its own key, and the key that its handler asks
	size  int
	began time.Time
	until time.Time // zero until its caller has an answer; after an error the message may still wait until this time

	others, bytes int // peak number and size of the other queued messages
	here          int // peak number of them at one of its keys
}

func newLimitModel(s *Script) *limitModel {
	return &limitModel{script: s, open: map[*message]bool{}, closedAt: map[*chainmail.Node]time.Time{}, at: map[string]int{}}
}

// begin notes a message that is about to be sent.
func (l *limitModel) begin(from *chainmail.Node, size int, keys ...string) *message {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for m := range l.open {
		if !m.until.IsZero() && !now.Before(m.until) {
			l.count(m, -1)
			delete(l.open, m)
		}
	}
	m := &message{from: from, keys: keys, size: size, began: now}
	l.open[m] = true
	l.count(m, 1)
	for m := range l.open {
		if !m.until.IsZero() {
			continue
		}
		m.others = max(m.others, l.messages-1)
		m.bytes = max(m.bytes, l.bytes-m.size)
		for _, k := range m.keys {
			m.here = max(m.here, l.at[k]-1)
		}
	}
	return m
}

// count adds a message to the sums if n is 1, and removes it if n is -1.
func (l *limitModel) count(m *message, n int) {
	l.messages += n * len(m.keys)
	l.bytes += n * len(m.keys) * m.size
	for _, k := range m.keys {
		l.at[k] += n
	}
}

// end records the answer. If the actor did not answer, the message may stay queued until its
// deadline, because the owner does not know that its caller has given up, stopped or lost the
// connection. If the handler has failed, only the message that it sent may still be queued.
func (l *limitModel) end(m *message, deadline time.Time, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	closed := rpc.ClassOf(err) == rpc.ErrClosed
	if closed && l.closedAt[m.from].IsZero() {
		l.closedAt[m.from] = time.Now()
	}
	// The node must have been closed earlier. Within one instant of virtual time, it can send and then close.
	notSent := closed && l.closedAt[m.from].Before(m.began)
	if err == nil || notSent || answered(err) || refused(err) {
		l.count(m, -1)
		delete(l.open, m)
		return
	}
	m.until = deadline
	if maximum := time.Now().Add(maxTimeout); calls.AppCode(err) != 0 && maximum.Before(deadline) {
		m.until = maximum
	}
}

// waited returns how many messages may have waited at the same key before m.
func (l *limitModel) waited(m *message) int { l.mu.Lock(); defer l.mu.Unlock(); return m.here }

// isUnpredictable reports whether the limits also apply to messages that the model does not know:
// those of workers, and those that move the outcomes of idempotency keys. Then any call may be refused
// or delayed. Its effects are still checked.
func (l *limitModel) isUnpredictable() bool {
	s := l.script
	limitsMembers := s.Limits.Queued+s.Limits.QueuedBytes > 0
	limitsKeys := s.Limits.Mailbox+s.Type.Mailbox > 0 // workers use no key of the callers
	return s.Keyed && (limitsMembers || limitsKeys) || s.Workers > 0 && limitsMembers
}

// repairTime is how long after a fault members may still repair copies. A sweep begins the last repairs.
const repairTime = 20 * time.Second

// expectRepairs notes that a fault lasts until end. Repairs and the retries of interrupted calls are
// queued like calls, so the model cannot predict the limits on their number for repairTime.
func (l *limitModel) expectRepairs(end time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.repairsEnd = end.Add(repairTime)
}

// full reports whether a limit may have refused a message because others waited.
func (l *limitModel) full(typ string, m *message) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	limits, timers := l.script.Limits, 0
	mailbox := limits.Mailbox
	if typ == ledgerType {
		mailbox = cmp.Or(l.script.Type.Mailbox, mailbox)
	}
	if l.script.Timers {
		timers = 1 // the message of a timer waits like any other
	}
	if m.began.Before(l.repairsEnd) && mailbox+limits.Queued > 0 {
		return true
	}
	return l.isUnpredictable() || reached(m.here+timers, mailbox) || reached(m.others+timers, limits.Queued) ||
		reached(m.bytes+m.size, limits.QueuedBytes)
}

// isQueueFull reports whether the messages of other callers may have used up Limits.Queued.
func (l *limitModel) isQueueFull(m *message) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return reached(m.others, l.script.Limits.Queued)
}

// reached reports whether a limit is set and n has reached it.
func reached(n, limit int) bool { return limit > 0 && n >= limit }

// limitsQueues reports whether the queues of all types have a low limit.
func (s *Script) limitsQueues() bool {
	return s.Limits.Queued+s.Limits.QueuedBytes+s.Limits.Mailbox > 0
}

// tooBig returns the class of the error with which a value of this size is always refused, or nil
// if it fits.
func (s *Script) tooBig(value int) error {
	switch {
	case value > cmp.Or(s.Limits.State, protocol.DefaultState):
		return rpc.ErrRejected
	case s.Limits.QueuedBytes > 0 && value > s.Limits.QueuedBytes:
		return rpc.ErrOverloaded
	}
	return nil
}
