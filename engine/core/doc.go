// Package core implements the replication protocol of one member as a pure state machine. Step
// takes an input and the current time, and returns the effects to carry out, in order. The package
// has no clock, no randomness and no goroutine, and it reads stored copies only through the Storage
// interface. So the simulator drives exactly the code that runs in production.
//
// A member has one Core for each shard of the keys, see protocol.Shards. Its Cores may be stepped
// concurrently. The little state that they share (some counters, and the rate limit
// of transfers) is synchronized internally.
//
// A Core consists of roles. Each role is a type with its own state, and with a named field for
// each other role that it uses. It calls only roles that come before it in this list:
//
//	env          env.go                       configuration, time, effects and timers
//	cluster      placing.go, placement.go     placements, connections, and each key's replica sets
//	copies       copies.go, cache.go          what this member stores and has promised
//	             held.go                      promises that are only in memory
//	             known.go                     copies that need no read, because the owner has the same
//	parked       parked.go                    messages that wait for a newer placement
//	handover     handoff_offer.go             offers copies to the members that should hold them
//	receiver     handoff_pull.go              pulls copies from other members
//	source       handoff_source.go            answers members that pull
//	callers      callers.go                   tracks local calls until they are answered
//	mailboxes    mailbox.go, wait.go          limits and deadlines of the messages that activations hold
//	admission    admission.go                 limits the calls while the member is overloaded
//	proposer     proposer.go                  sends the requests of activations to their replicas
//	             inquiry.go                   repeats them without their pages
//	readLeases   lease.go                     decides which activations may answer reads alone
//	owner        owner.go, execute.go         activations of the keys that this member owns
//	             round.go                     their commits
//	             probe.go                     read-only activations, which answer queries without a write
//	             inflight.go                  limits the bytes of large states that are in use at once
//	pinGate      pins.go                      holds pinned keys back until Raft knows that there are some
//	replica      replica.go                   answers owners that ask it to promise, accept or confirm
//	router       route.go, relay.go           routes messages to the owners of their keys
//	expiry       expiry.go                    deletes expired keys without an activation
//	sweep        handoff_sweep.go             starts activations; repairs, hands over and drops copies
//	tombstoneGC  tombstones.go                removes the tombstones of deleted keys
//	scrub        scrub.go                     looks for corrupt pages
//	Core         core.go, receive.go          dispatches inputs, messages and timers to roles
//
// To follow a write, begin with route.go, and go on to execute.go, round.go and replica.go. The files
// handoff_*.go move copies between members. Begin with pull, and then read sweep:
//
//	pull, session, filled       which ranges a member needs, and when it has them
//	bulk, bulkround, bulksource the first copy of a range, from any one replica
//	bulkstore, spool            how that is stored, past the cache
//	diff, digests, source       the comparison with a read quorum
//	fetch                       gets the states that have changed since the bulk copy
//	single                      pulls a key for which a call waits
//	sweep, compare, expedite    finds the copies that other members lack, or that are no longer needed
//	offer, offerstream, asked   pushes those copies, each from one member
//	sums, assignment, arcs      range digests of the local copies; the ranges and replica sets of a member
//	request, pipeline           requests in flight, and their window
//	ratelimit                   the limit on the bytes of transfers
//
// The other files have the types that the roles share, and parts of the roles:
//
//	io, query, snapshot, span, slowkeys         inputs and effects; what callers can read from a Core
//	meter, largest                              the work of an owner, and the largest copies
//	shard, aggregator                           what the Cores of a member share
//	reachability, typesets, quorum, space       who may own a key, and whose answers count
//	load, scan                                  reading copies from the store
//	activation, work, review, starts            an activation, and how it follows a new placement
//	cancel, due, delivery                       canceled calls, wake-ups, and limits of durable messages
//	idle                                        when fewer ticks are enough
//	list, queue, timers                         containers
//	simulator                                   accessors for the simulator
//
// docs/internals/protocol.md and docs/internals/handoff.md specify the protocol. The caller must:
//   - carry out effects in order
//   - make the content of a Persist durable before any later Send or Report that is not Early
//   - answer every Execute with exactly one Executed, and every Load with exactly one Loaded
//   - send a Tick at least every 20 ms, or IdleTickInterval if the Core is idle; some with Busy false
//
// Comments use the notation of the protocol. S is a key's replica set on the base ring, and S' its
// replica set on the next ring. W(S) is a majority of S. R(S) is the smallest number of members of
// S that intersects every majority.
//
// Placements and message bodies are immutable once they have been passed to or from a Core.
//
// The Go names in this package may change with every version.
package core
