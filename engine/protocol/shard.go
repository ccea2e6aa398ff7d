package protocol

import (
	"slices"
	"strings"

	"chainmail/ring"
)

// Shards is the number of shards into which the keys of a cluster are divided. Each member has one
// Core per shard, and a Core exchanges messages only with the Cores of the same shard. Each shard
// is thus an independent instance of the protocol, and shards can run in parallel on different
// CPUs. All members must use the same number, regardless of their CPU count, so changing it
// requires a new protocol version in package transport, and a new format of stores. It must be a power
// of two.
const Shards = 8

// ShardOf returns the shard of a key, given the number of shards (a power of two). It uses the low
// bits of the token. The ring uses the high bits, so each shard has an equal part of every range.
func ShardOf(k Key, shards int) int { return ShardOfToken(k.Token(), shards) }

// ShardOfToken returns the shard of the key with token t, given the number of shards (a power of
// two).
func ShardOfToken(t ring.Token, shards int) int { return int(t) & (shards - 1) }

// IsInShard reports whether m names a shard that exists, and only keys of that shard. A Core must get
// no other messages: the store would pass the copy that it waits for to another Core.
func (m *Message) IsInShard() bool {
	isForeign := func(k Key) bool { return ShardOf(k, Shards) != int(m.Shard) }
	isForeignCopy := func(e SentCopy) bool { return isForeign(e.Key) }
	isForeignEntry := func(e SentCopy) bool {
		isFloor := e.Key == Key{} || e.Key.Type == MarkType // a promise for many keys
		return !isFloor && isForeign(e.Key)
	}
	hasForeign := false
	switch b := m.Body.(type) {
	case *Ask:
		hasForeign = isForeign(b.Key)
	case *Cancel:
		hasForeign = isForeign(b.Key)
	case *Prepare:
		hasForeign = isForeign(b.Key)
	case *Promise:
		hasForeign = isForeign(b.Key)
	case *Accepted:
		hasForeign = b.Key != Key{} && isForeign(b.Key)
	case *Confirmed:
		hasForeign = b.Key != Key{} && isForeign(b.Key)
	case *Accept:
		hasForeign = isForeign(b.Key)
	case *Confirm:
		hasForeign = isForeign(b.Key)
	case *Probe:
		hasForeign = isForeign(b.Key)
	case *Release:
		hasForeign = isForeign(b.Key)
	case *Released:
		hasForeign = isForeign(b.Key)
	case *PullKey:
		hasForeign = isForeign(b.Key)
	case *KeyPulled:
		hasForeign = isForeign(b.Key) || slices.ContainsFunc(b.Entries, isForeignEntry)
	case *RangesDiffed:
		hasForeign = slices.ContainsFunc(b.Entries, isForeignEntry)
	case *RangesCopied:
		hasForeign = slices.ContainsFunc(b.Entries, isForeignCopy)
	case *Fetch:
		hasForeign = slices.ContainsFunc(b.Keys, isForeign)
	case *Fetched:
		hasForeign = slices.ContainsFunc(b.Entries, isForeignCopy) || slices.ContainsFunc(b.Rest, isForeign)
	case *Offered:
		hasForeign = slices.ContainsFunc(b.Answers, func(a OfferAnswer) bool { return isForeign(a.Key) })
	case *TombstoneChecked:
		hasForeign = slices.ContainsFunc(b.Kept, isForeignCopy)
	case *Offer:
		hasForeign = slices.ContainsFunc(b.Entries, isForeignCopy)
	case *TombstoneCheck:
		hasForeign = slices.ContainsFunc(b.Copies, isForeignCopy)
	case *Purge:
		hasForeign = slices.ContainsFunc(b.Copies, isForeignCopy)
	}
	return m.Shard < Shards && !hasForeign
}

// PinnedTo returns the member that a pinned key names. That is the part of the key's name after the
// last "@", or the whole name if it has no "@".
func PinnedTo(k Key) string { return k.Name[strings.LastIndexByte(k.Name, '@')+1:] }
