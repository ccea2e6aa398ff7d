// Package engine runs the protocol cores of one member, one for each shard of the keys. It passes
// inputs and the time to the cores and carries out their effects in order. Effects that depend on a
// write wait until the write is durable.
//
// This directory has replication, handoff and storage. It knows keys and pages, but no actors: those
// are in internal/actors, behind the interface Runner. README.md follows a key through a change of
// members. Begin there, or with core/doc.go.
//
//	protocol/   keys, stamps, pages, and the messages between members
//	core/       the protocol as a pure state machine; its files handoff_*.go move copies
//	wire/       the encoding of messages
//	store/      copies and their indexes, in Pebble, PostgreSQL or memory
//
// The files of this package run the cores:
//
//	engine.go, calls.go               the API: inputs from other members, and calls
//	worker.go, loop.go, inbox.go      the goroutines that step the cores, and their queues
//	transfers.go, throttle.go         the share of their time that the handoff gets
//	outbox.go, reporter.go            messages to other members, and reports to Raft
//	committer.go, loader.go           writes to the store, and reads from it
//	spooler.go                        the writes of bulk copies, which bypass the committer
//	assignments.go                    the rings of a placement, computed once for all cores
//
// Each core belongs to a worker. Only the goroutine that holds worker.lock steps the cores of a
// worker. Usually that is the worker's loop, which processes all queued inputs as a batch. As a
// fast path, a caller or a connection's reader steps the core inline if the worker is idle and its
// own input is the only one queued. This saves two goroutine switches for a lone message. Such a
// goroutine never blocks, either on another goroutine's step or on the store. If several inputs
// are queued, they are left to the loop, so that the resulting messages are sent together. For the
// same reason, a loop that is woken first yields the processor, so that runnable callers can queue
// more inputs.
//
// The committer writes the records of all workers, and then carries out the effects that had to
// wait for them. Whatever accumulates during one write goes into the next (group commit), which
// begins before the sync has ended if it is large.
// Effects that need not wait for the disk (see core.Early)
// bypass the committer. Other goroutines read the keys that are not in the cache of a core (see
// core.Load). The Runner decides on which goroutine the handlers of actors run.
//
// An Engine is safe for concurrent use. If its store fails, the engine stops (see Engine.Failed),
// because a member must never promise or acknowledge anything that a crash would take back.
//
// The Go names in this package may change with every version.
package engine
