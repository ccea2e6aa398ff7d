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
// and why this holds.
//
// This package may change with every version.
package ring
