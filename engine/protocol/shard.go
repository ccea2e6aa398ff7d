package protocol

import (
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

// PinnedTo returns the member that a pinned key names. That is the part of the key's name after the
// last "@", or the whole name if it has no "@".
func PinnedTo(k Key) string { return k.Name[strings.LastIndexByte(k.Name, '@')+1:] }
