// Package core is the protocol of one member as a pure state machine. Step takes an input and an
// instant, and returns the effects to carry out, in order. The package has no clock, no randomness,
// no goroutine and no I/O, so that the simulator drives exactly the code that runs in production.
//
// A member has one Core for each shard of the keys, see Shards. Its Cores may be stepped at the
// same time. What they have in common, some counts and the turns for pulls, guards itself.
//
// A Core consists of roles. Each role is a type with its own state. It calls only roles that come
// before it in this list:
//
//	env          env.go                  configuration, time, effects and timers
//	cluster      placing.go              placements, connections, and the place of each key
//	copies       copies.go, table.go     what this member stores, and what it has promised
//	parked       parked.go               messages that wait for a newer placement
//	receiver     receiver.go, filled.go  pulls copies from other members
//	source       source.go               answers members that pull
//	handover     handover.go             offers copies to the members that should hold them
//	callers      callers.go              messages of callers at this member, until they are answered
//	owner        owner.go, round.go      activations of the keys that this member owns
//	replica      replica.go              answers owners that ask it to promise, accept or confirm
//	router       route.go, relay.go      takes messages to the owners of their keys
//	sweep        sweep.go                starts, hands over or drops copies as needed
//	tombstoneGC  tombstones.go           removes the tombstones of deleted keys
//	scrub        scrub.go                looks for damaged pages
//	rest         packer.go               makes the memory of unused copies smaller
//	Core         core.go, receive.go     passes each input, message and timer to its role
//
// The rules are those of docs/protocol.md. The caller must:
//   - carry out effects in order
//   - make the content of a Persist durable before any later Send or Report that is not Early
//   - answer every Execute with exactly one Executed
//   - send a Tick at least every 20 ms, and make some of them not Busy
//
// Placements and message bodies are never changed after they were handed over.
//
// This package may change with every version.
package core
