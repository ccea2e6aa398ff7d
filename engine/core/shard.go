package core

import (
	"fmt"
	"strings"
	"sync/atomic"

	"chainmail/ring"
)

// Shards is how many shards the keys of a cluster are divided into. Each member has one Core for
// each shard, and a Core exchanges messages only with the Cores of the same shard. So each shard is
// a complete instance of the protocol, and several processors can work on different shards. All
// members must use the same number, whatever processors they have. So a new number needs a new
// protocol number in package transport. It is a power of two.
const Shards = 8

// ShardOf returns the shard of a key. The ring uses the high bits of a token, so each shard has an
// equal part of every range.
func ShardOf(k Key, shards int) int { return shardOf(tokenOf(k), shards) }

func shardOf(t ring.Token, shards int) int { return int(t) & (shards - 1) }

// Takers returns the shards that must take an input, with a bit for each. Most inputs are for one
// shard. Placements, ticks and news of the connections are for all. A Group is for the shards of
// its messages, and a Core skips the messages of others. Nobody else may use a Call meanwhile,
// because Takers notes its token in it.
func Takers(in Input, shards int) uint64 {
	switch in := in.(type) {
	case *Recv:
		if _, ok := in.Msg.Body.(*NewPlacement); !ok {
			return 1 << in.Msg.Shard
		}
	case *Group:
		var s uint64
		for i := range in.Msgs {
			s |= 1 << in.Msgs[i].Shard
		}
		return s
	case *Call:
		return 1 << shardOf(in.token.of(&in.Key), shards)
	case *Executed:
		return 1 << (in.Activation & uint64(shards-1))
	case *Behind:
		return 1 // the answer goes to all
	}
	return 1<<shards - 1
}

// portion is the part of a member that one Core has.
type portion struct {
	shard, shards int
	total         *total
}

// each returns the part of a limit that one shard may use. The keys are spread evenly.
func (p *portion) each(limit int) int { return max(1, limit/p.shards) }

// ownMark returns the key under which this shard keeps a record of this package in the store.
func (p *portion) ownMark(k Key) Key { return MarkOf(k, p.shard, p.shards) }

// MarkOf returns the key under which a shard keeps a record of this package in the store. It has
// the number of shards, because later builds may have another one.
func MarkOf(k Key, shard, shards int) Key {
	if shards > 1 {
		k.Name += fmt.Sprintf("/%d/%d", shard, shards)
	}
	return k
}

// markIn returns the record that a key of MarkOf stands for. some reports whether it concerns any
// key of this shard, and all whether it concerns all of them.
func (p *portion) markIn(k Key) (mark Key, some, all bool) {
	name, of, divided := strings.Cut(k.Name, "/")
	if k.Name = name; !divided {
		return k, true, true
	}
	var shard, shards int
	fmt.Sscanf(of, "%d/%d", &shard, &shards)
	some = (shard^p.shard)&(min(shards, p.shards)-1) == 0
	return k, some, some && shards <= p.shards
}

// total counts the messages that wait at a member, and the bytes of their bodies. Its limits are
// not divided among the shards. One message may be larger than such a part, and all messages for a
// busy key are in one shard.
type total struct {
	messages, bytes atomic.Int64
	parked          places  // messages that wait for a newer placement
	relays          places  // messages that were passed on
	steps, refills  turns   // pulls for changes, and for lost copies
	surplus         surplus // of the transfer rate

	surveyed [PullRefill + 1]atomic.Pointer[surveyed] // the last one, by mode
}

// places counts how many places of a member its shards have taken.
type places struct{ taken atomic.Int64 }

// take takes one of most places. It reports false if there is none.
func (p *places) take(maximum int) bool {
	if p.taken.Add(1) <= int64(maximum) {
		return true
	}
	p.leave(1)
	return false
}

func (p *places) leave(n int) { p.taken.Add(-int64(n)) }

// take makes room for a message. It reports false if there is none.
func (t *total) take(bytes, maxMessages, maxBytes int) bool {
	t.add(1, bytes)
	if t.messages.Load() <= int64(maxMessages) && t.bytes.Load() <= int64(maxBytes) {
		return true
	}
	t.add(-1, -bytes)
	return false
}

func (t *total) add(messages, bytes int) {
	t.messages.Add(int64(messages))
	t.bytes.Add(int64(bytes))
}
