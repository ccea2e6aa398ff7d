// Package ring places keys on members. It has a consistent-hash ring with virtual nodes, weights
// and zones, the chain of rings between two member sets, and the ranges that change between
// adjacent rings.
//
// Everything here is a pure function of its arguments, and the results must never change: the same
// members produce the same table on every member and in every release, whatever the order of the
// input. Each hash algorithm has a number, and a number never changes its meaning. A Ring is
// immutable and safe for concurrent use.
//
// Adding or removing one member takes at most one member out of any key's replica set and brings
// at most one in. The members that stay keep their order. [Ring.Replicas] states the replica rule
// and why this holds. It also holds for a [Swap], in which a new member inherits the tokens of one
// that leaves. A new weight also takes at most one member out, and brings at most one in.
//
// Begin with ring.go, and then read chain.go:
//
//	hash.go, range.go     the token of a key or a member, and ranges of tokens
//	ring.go, table.go     the replica set of a token
//	layout.go             a ring together with the replicas that are kept outside it
//	chain.go, diff.go     the steps between two member sets, and the ranges that each one moves
//
// The Go names in this package may change with every version.
package ring
