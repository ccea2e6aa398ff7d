package messages

import (
	"container/list"
	"sync"

	"chainmail/engine/protocol"
)

// A new call is refused if more than maxLateCalls have waited for 1/backlogTimeoutDivisor of its
// timeout. It would queue behind those and all later ones, and miss its deadline. Fewer late calls
// may just be waiting for a failover or a slow handler.
const (
	maxLateCalls          = 16
	backlogTimeoutDivisor = 5
)

// Calls of at least minLargeCallBytes may take a quarter of Limits.QueuedBytes, and those for one actor
// an eighth. Memory holds several copies of each until it has run. Smaller calls are limited by
// their number.
const minLargeCallBytes = 16 << 10

// Backlog gives backpressure to calls with an idempotency key. They wait in their records and not
// in the mailbox of their actor, so its limits do not apply. A Backlog tracks the unfinished records
// that are active on one member. It is safe for concurrent use. The zero value is ready to use.
type Backlog struct {
	mu           sync.Mutex
	byActor      map[protocol.Key]*list.List // of waitingCall, oldest first
	byActivation map[uint64]*list.Element
	bytes        int // of the large calls
}

type waitingCall struct {
	actor protocol.Key
	since protocol.Time
	bytes int // 0 unless it is large
}

// Admit must see the outcome x of each request to a record. It returns x, or a refusal if x would
// store a call for an actor that is too far behind, or beyond the limits Mailbox and QueuedBytes.
func (b *Backlog) Admit(e *protocol.Execute, x *protocol.Executed, limits protocol.Limits) *protocol.Executed {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, ch := range x.Changes {
		if ch.Name == outcomePage {
			b.remove(e.Activation)
			return x
		}
		if m, status := Parse(ch.Name, ch.Data); status == Queued && e.Check(x.Changes).Code == protocol.CodeOK {
			if n, isFull := b.isFull(m.To, e, limits.Mailbox); isFull {
				return fail(e, protocol.AppOverloaded, "%s has not run %d earlier calls with an idempotency key yet; "+
					"this one was not stored, so repeat it later", m.To, n)
			}
			if !b.hasMemoryFor(&m, limits.QueuedBytes) {
				return fail(e, protocol.AppOverloaded, "%d bytes of large calls with an idempotency key have not run yet; "+
					"this one to %s was not stored, so repeat it later", b.bytes, m.To)
			}
			b.add(e, &m)
		}
	}
	if b.byActivation[e.Activation] == nil { // an earlier activation may have stored the call
		for page := range e.State.Under(queuePrefix, "") {
			m, _ := Parse(page.Name, page.Data)
			b.add(e, &m)
		}
	}
	return x
}

// Ended stops tracking the record whose activation has ended.
func (b *Backlog) Ended(activation uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.remove(activation)
}

func (b *Backlog) isFull(actor protocol.Key, e *protocol.Execute, maxCalls int) (calls int, isFull bool) {
	waiting := b.byActor[actor]
	if waiting == nil {
		return 0, false
	}
	calls = waiting.Len()
	nth := waiting.Front()
	for i := 0; i < maxLateCalls && nth != nil; i++ {
		nth = nth.Next()
	}
	isLate := nth != nil && e.Now-nth.Value.(waitingCall).since > (e.Deadline-e.Now)/backlogTimeoutDivisor
	return calls, calls >= maxCalls || isLate
}

// hasMemoryFor reports whether a call may be stored. The last one may exceed a limit, so that one of
// any size can run.
func (b *Backlog) hasMemoryFor(m *Message, queuedBytes int) bool {
	if len(m.Body) < minLargeCallBytes {
		return true
	}
	ofActor := 0
	if waiting := b.byActor[m.To]; waiting != nil {
		for entry := waiting.Front(); entry != nil; entry = entry.Next() {
			ofActor += entry.Value.(waitingCall).bytes
		}
	}
	return b.bytes <= queuedBytes/4 && ofActor <= queuedBytes/8
}

func (b *Backlog) add(e *protocol.Execute, m *Message) {
	actor := m.To
	call := waitingCall{actor: actor, since: e.Now}
	if len(m.Body) >= minLargeCallBytes {
		call.bytes = len(m.Body)
	}
	b.bytes += call.bytes
	b.remove(e.Activation)
	if b.byActor == nil {
		b.byActor = map[protocol.Key]*list.List{}
		b.byActivation = map[uint64]*list.Element{}
	}
	if b.byActor[actor] == nil {
		b.byActor[actor] = list.New()
	}
	b.byActivation[e.Activation] = b.byActor[actor].PushBack(call)
}

func (b *Backlog) remove(activation uint64) {
	entry := b.byActivation[activation]
	if entry == nil {
		return
	}
	delete(b.byActivation, activation)
	b.bytes -= entry.Value.(waitingCall).bytes
	actor := entry.Value.(waitingCall).actor
	b.byActor[actor].Remove(entry)
	if b.byActor[actor].Len() == 0 {
		delete(b.byActor, actor)
	}
}
