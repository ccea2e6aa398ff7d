package core

import (
	"fmt"
	"sync/atomic"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/ring"
)

// cachedToken caches the token of a call's key, because it is needed several times. 0 means that
// it is not computed yet.
type cachedToken ring.Token

func (h *cachedToken) of(k *protocol.Key) ring.Token {
	if *h == 0 {
		*h = cachedToken(k.Token())
	}
	return ring.Token(*h)
}

// ShardsOf returns the shards that an input must be passed to, as a bitmask. Most inputs go to one
// shard. Placements, ticks and connectivity events go to all. A Group goes to every shard that has
// a message in it, and each Core skips the messages of other shards. ShardsOf caches the key's token
// in a Call, so the Call must not be used concurrently.
func ShardsOf(in Input, shards int) uint64 {
	switch in := in.(type) {
	case *Recv:
		return 1 << in.Msg.Shard
	case *Group:
		var s uint64
		for i := range in.Msgs {
			s |= 1 << in.Msgs[i].Shard
		}
		return s
	case *Call:
		return 1 << protocol.ShardOfToken(in.token.of(&in.Key), shards)
	case *Abandon:
		return 1 << in.Shard
	case *Resume:
		return 1 << in.Shard
	case *Spooled:
		return 1 << in.Shard
	case *Ingested:
		return 1 << in.Shard
	case *Loaded:
		return 1 << protocol.ShardOf(in.Copy.Key, shards)
	case *protocol.Executed:
		return 1 << (in.Activation & uint64(shards-1))
	}
	return 1<<shards - 1
}

// portion identifies the shard of a Core and links to the state that all shards of the member
// share.
type portion struct {
	shard, shards int
	total         *total
}

// perShard returns one shard's equal part of a member-wide limit, at least 1. This is fair because
// keys are spread evenly over the shards.
func (p *portion) perShard(limit int) int { return max(1, limit/p.shards) }

// ownMark returns the store key of this shard's instance of the bookkeeping record k.
func (p *portion) ownMark(k protocol.Key) protocol.Key { return MarkOf(k, p.shard) }

// MarkOf returns the store key under which a shard keeps its instance of the bookkeeping record k.
// See MarkType.
func MarkOf(k protocol.Key, shard int) protocol.Key {
	return protocol.Key{Type: k.Type, Name: fmt.Sprintf("%s/%d", k.Name, shard)}
}

// total holds the member-wide counters and semaphores through which the shards share their limits.
// The limits on queued messages are not divided among the shards, because a single message may be
// larger than one shard's part, and all messages for a hot key go to the same shard.
type total struct {
	*budget.Budget
	messages       atomic.Int64 // in the mailboxes
	parked         waitLimit    // messages that wait for a newer placement
	loading        waitLimit    // messages that wait for a Load
	loads          atomic.Int64 // Loads that have not been answered
	relays         semaphore    // forwarded messages
	received, sent rateLimiter  // of transfers
}

func newTotal(b *budget.Budget) *total {
	return &total{Budget: b, parked: waitLimit{memory: &b.Parked}, loading: waitLimit{memory: &b.ColdWrites}}
}

// semaphore is a non-blocking counting semaphore that the shards of a member share.
type semaphore struct{ taken atomic.Int64 }

// tryAcquire acquires one of maximum permits. It reports false if none is available.
func (p *semaphore) tryAcquire(maximum int) bool {
	if p.taken.Add(1) <= int64(maximum) {
		return true
	}
	p.release(1)
	return false
}

func (p *semaphore) release(n int) { p.taken.Add(-int64(n)) }

// tryReserve reserves capacity in the member's queues for one message of the given size. It
// reports false if that would exceed maxMessages or maxBytes.
func (t *total) tryReserve(bytes, maxMessages, maxBytes int) bool {
	if t.messages.Add(1) <= int64(maxMessages) && t.Mailboxes.ReserveWithin(bytes, maxBytes) {
		return true
	}
	t.messages.Add(-1)
	return false
}

// below reports whether fewer than maxMessages messages are queued on the whole member.
func (t *total) below(maxMessages int) bool { return t.messages.Load() < int64(maxMessages) }

func (t *total) add(messages, bytes int) {
	t.messages.Add(int64(messages))
	t.Mailboxes.Charge(bytes)
}

// waitLimit limits the requests that wait for one kind of event, by number and by bytes. They have
// left the inbox, whose accounts no longer count them.
type waitLimit struct {
	permits semaphore
	memory  *budget.Account
}

// tryAcquire reports whether m may wait. If so, the caller must release it afterwards.
func (w *waitLimit) tryAcquire(m *protocol.Message) bool {
	if !w.permits.tryAcquire(maxParked) {
		return false
	}
	if n := dataBytes(m); n > 0 && !w.memory.Reserve(n, 0) {
		w.permits.release(1)
		return false
	}
	return true
}

func (w *waitLimit) release(m *protocol.Message) {
	w.permits.release(1)
	w.memory.Release(dataBytes(m))
}

func dataBytes(m *protocol.Message) int {
	if ask, isAsk := m.Body.(*protocol.Ask); isAsk {
		return len(ask.Body)
	}
	return protocol.PageDataOf(m.Body)
}
