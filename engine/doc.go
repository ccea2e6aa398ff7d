// Package engine runs the protocol cores of one member, one for each shard of the keys. It passes
// inputs and the time to the cores and carries out their effects in order. Effects that depend on a
// write wait until the write is durable.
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
// because a member must never promise or acknowledge anything that it has not stored.
//
// This package may change with every version.
package engine
