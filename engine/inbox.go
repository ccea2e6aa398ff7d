package engine

import (
	"math/bits"
	"sync"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/internal/syncx"
)

// item is an element of a worker's input queue: an input to step cores with, or a function that
// inspects a core.
type item struct {
	in     core.Input
	do     func(*core.Core)
	shards uint64 // bit mask of the shards that must process it

	account *budget.Account // counts bytes until a core gets the item; nil: none does
	bytes   int
}

// popShard removes one shard from the first item of a batch. It returns the item with its remaining
// shards, and the removed one. An item without remaining shards leaves the batch, and its account. That must
// precede the step, which may answer a call: the caller's next call must not be refused because of this one.
func popShard(batch *[]item) (it item, shard int) {
	first := &(*batch)[0]
	shard = bits.TrailingZeros64(first.shards)
	first.shards &^= 1 << shard
	it = *first
	if it.shards == 0 {
		if it.bytes > 0 { // the workers share the accounts, so each access costs
			it.account.Release(it.bytes)
		}
		*first = item{} // frees its memory
		*batch = (*batch)[1:]
	}
	return it, shard
}

// Limits on the inputs queued for the cores. They are divided equally among the workers. The queue
// is normally short. It grows if the disk hangs, or if a peer sends more than this member can
// handle. A sender is refused once it occupies as much of the queue as is still free. So no single
// sender can fill the queue and lock the others out.
const (
	maxQueue = 128 << 10
	// maxQueuedPulls limits the pulls and fetches of one peer for each shard, because they take a
	// core much longer than other messages. It is more than a peer has in flight for a step or a
	// refill: 8 comparisons, 8 fetches and its bulk copy. The peer repeats those that are refused.
	maxQueuedPulls = 24
	// Below fewItems, no sender can be refused for the number of its messages.
	fewItems = 1 << 10
	// Small messages may exceed a full account, so that locks are renewed and ordinary writes commit beside a
	// flood of large ones. The queues have overdraftBytes for them. A message is small if overdraftDivisor
	// messages of its size would still fit.
	overdraftBytes   = 1 << 20
	overdraftDivisor = 64
)

// inbox is a worker's input queue. put always succeeds. It is for the member's own inputs, which
// are bounded by its work in progress. offer fails if the sender has too much queued; a peer's
// message is then dropped, and a call is refused. After either method, call worker.stepOrWake or
// wakeLoop to have the input processed.
type inbox struct {
	wake chan struct{} // capacity 1: the loop has something to do

	mu       sync.Mutex
	items    []item
	spare    []item
	messages int             // messages in items; one item may hold several
	small    [inputKinds]int // bytes in items that count against overdraftBytes, for each of accounts
	accounts [inputKinds]*budget.Account
	counted  int             // items[:counted] are accounted for in from
	from     map[string]load // by sender; "" is this member itself
	pulls    int             // maximum number of queued pulls and fetches per sender
	workers  int             // number of workers that the limits are divided among
}

// load counts the messages, bytes and pulls that one sender has in a worker's queue, so that no
// sender can fill it.
type load struct {
	messages, pulls int
	bytes           [inputKinds]int // for each of inbox.accounts
}

// Each kind of input has its own account, so that callers cannot starve replication.
const (
	forCalls = iota
	forPages // from other members
	forLoads // from the store
	inputKinds
)

func (l *load) add(o load) {
	l.messages += o.messages
	l.pulls += o.pulls
	l.bytes[forCalls] += o.bytes[forCalls]
	l.bytes[forPages] += o.bytes[forPages]
}

func (q *inbox) init(workers int, b *budget.Budget) {
	q.accounts = [inputKinds]*budget.Account{forCalls: &b.Inbox, forPages: &b.Replication, forLoads: &b.Loads}
	q.wake = make(chan struct{}, 1)
	q.from = map[string]load{}
	q.workers = workers
	q.pulls = maxQueuedPulls * protocol.Shards / workers
}

func (q *inbox) put(it item) {
	_, l := loadOf(it.in)
	if n := l.bytes[forLoads]; n > 0 {
		it.account = q.accounts[forLoads]
		it.bytes = n
		it.account.Charge(n)
	}
	q.mu.Lock()
	q.items = append(q.items, it)
	q.messages += l.messages
	q.mu.Unlock()
}

func (q *inbox) offer(it item) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	sender, l := loadOf(it.in)
	kind := forCalls
	if l.bytes[forPages] > 0 { // the messages of a frame have the same lane, so only one kind has bytes
		kind = forPages
	}
	account := q.accounts[kind]
	var has load
	// Counting by sender costs time, so it is skipped while no sender can be at a limit.
	if l.pulls > 0 || q.messages >= fewItems || account.Used() >= account.Share()/2 {
		q.count()
		has = q.from[sender]
	}
	// A sender may use only as much of the queue as is still free, so it cannot lock out others.
	// Pulls have a limit of their own, because they take a core much longer than other messages.
	if has.messages >= maxQueue/q.workers-q.messages || l.pulls > 0 && has.pulls >= q.pulls {
		return false
	}
	left := overdraftBytes/q.workers - q.small[kind]
	if n := l.bytes[kind]; n <= left && n/l.messages <= left/overdraftDivisor {
		q.small[kind] += n
		account.Charge(n)
	} else if !account.Reserve(n, has.bytes[kind]) {
		return false
	}
	it.account = account
	it.bytes = l.bytes[kind]
	q.items = append(q.items, it)
	q.messages += l.messages
	return true
}

// count brings the per-sender usage of the queue up to date, by adding the items that were queued
// since its last call. The caller holds mu.
func (q *inbox) count() {
	for ; q.counted < len(q.items); q.counted++ {
		sender, l := loadOf(q.items[q.counted].in)
		has := q.from[sender]
		has.add(l)
		q.from[sender] = has
	}
}

// loadOf returns the sender of an input, and the messages, bytes and pulls that the input counts
// against that sender's queue limits.
func loadOf(in core.Input) (sender string, l load) {
	switch in := in.(type) {
	case *core.Call:
		return "", load{messages: 1, bytes: [inputKinds]int{forCalls: len(in.Body)}}
	case *core.Loaded:
		return "", load{messages: 1, bytes: [inputKinds]int{forLoads: protocol.PageData(in.Copy.Pages)}}
	case *core.Recv:
		return in.Msg.From, loadOfMessage(in.Msg.Body)
	case *core.Group:
		for i := range in.Msgs {
			l.add(loadOfMessage(in.Msgs[i].Body))
		}
		return in.Msgs[0].From, l
	}
	return "", load{messages: 1}
}

func loadOfMessage(b protocol.Body) load {
	l := load{messages: 1}
	switch b := b.(type) {
	case *protocol.Ask:
		l.bytes[forCalls] = len(b.Body)
	case *protocol.Answer:
		l.bytes[forCalls] = len(b.Result.Body)
	case *protocol.CopyRanges, *protocol.DiffRanges, *protocol.Fetch, *protocol.Compare:
		l.pulls = 1
	default:
		l.bytes[forPages] = protocol.PageDataOf(b)
	}
	return l
}

// wakeLoop wakes the worker's goroutine, so that it processes the queued inputs.
func (q *inbox) wakeLoop() { syncx.Signal(q.wake) }

// clearWake discards a pending wake-up. The loop calls it just before it drains its queues.
func (q *inbox) clearWake() {
	select {
	case <-q.wake:
	default:
	}
}

// take returns all queued items. The result is valid until the next call.
func (q *inbox) take() []item {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.swap()
}

// takeOne removes and returns the only queued item, for a caller that steps the core inline. It
// returns no item if the queue is empty. If several are queued, it leaves them to the worker's
// loop and returns false.
func (q *inbox) takeOne() (out []item, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.items) > 1 {
		return nil, false
	}
	return q.swap(), true
}

// swap empties the queue and returns its items. The caller holds mu.
func (q *inbox) swap() []item {
	out := q.items
	clear(q.spare)
	q.items = q.spare[:0]
	q.spare = out
	q.messages = 0
	q.small = [inputKinds]int{}
	if q.counted > 0 {
		q.counted = 0
		clear(q.from)
	}
	return out
}
