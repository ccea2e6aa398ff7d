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

// Backlog gives backpressure to calls with an idempotency key. They wait in their records and not
// in the mailbox of their actor, so its limits do not apply. A Backlog tracks the unfinished records
// that are active on one member. It is safe for concurrent use. The zero value is ready to use.
type Backlog struct {
	mu           sync.Mutex
	byActor      map[protocol.Key]*list.List // of waitingCall, oldest first
	byActivation map[uint64]*list.Element
}

type waitingCall struct {
	actor protocol.Key
	since protocol.Time
}

// Admit must see the outcome x of each request to a record. It returns x, or a refusal if x would
// store a call for an actor that is too far behind or has maxCalls waiting.
func (b *Backlog) Admit(e *protocol.Execute, x *protocol.Executed, maxCalls int) *protocol.Executed {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, ch := range x.Changes {
		if ch.Name == outcomePage {
			b.remove(e.Activation)
			return x
		}
		if m, status := Parse(ch.Name, ch.Data); status == Queued && e.Check(x.Changes).Code == protocol.CodeOK {
			if n, isFull := b.isFull(m.To, e, maxCalls); isFull {
				return fail(e, protocol.AppOverloaded, "%s has not run %d earlier calls with an idempotency key yet; "+
					"this one was not stored, so repeat it later", m.To, n)
			}
			b.add(e, m.To)
		}
	}
	if b.byActivation[e.Activation] == nil { // an earlier activation may have stored the call
		for page := range e.State.Under(queuePrefix, "") {
			m, _ := Parse(page.Name, page.Data)
			b.add(e, m.To)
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

func (b *Backlog) add(e *protocol.Execute, actor protocol.Key) {
	b.remove(e.Activation)
	if b.byActor == nil {
		b.byActor = map[protocol.Key]*list.List{}
		b.byActivation = map[uint64]*list.Element{}
	}
	if b.byActor[actor] == nil {
		b.byActor[actor] = list.New()
	}
	b.byActivation[e.Activation] = b.byActor[actor].PushBack(waitingCall{actor, e.Now})
}

func (b *Backlog) remove(activation uint64) {
	entry := b.byActivation[activation]
	if entry == nil {
		return
	}
	delete(b.byActivation, activation)
	actor := entry.Value.(waitingCall).actor
	b.byActor[actor].Remove(entry)
	if b.byActor[actor].Len() == 0 {
		delete(b.byActor, actor)
	}
}
