// Package engine runs the protocol cores of one member, one for each shard of the keys. It passes
// inputs and the time to the cores and carries out their effects in order. Effects that depend on a
// write wait until the write is durable.
//
// Each core belongs to a worker. One goroutine at a time steps the cores of a worker: the one that
// holds worker.lock. Usually that is the worker's loop, which takes all queued inputs. A caller or
// a connection's reader steps the core itself if the worker is idle and its own input is the only
// one queued. This saves a single message two goroutine switches. Such a goroutine never waits,
// neither for another one's step nor for the store. Many inputs at once are left to the loop, so
// that the messages that they cause go out together. For the same reason, workers work in pairs:
// while the second one has few inputs, the loop of the first one steps both. While calls keep
// coming, a loop also lets their callers run before it sends.
//
// With a durable store, another goroutine, the committer, makes the effects of all workers durable
// and carries out the effects that have to follow them. Everything that gathers during a write goes
// into the next write. Effects that need not wait for the disk (core.Early) bypass the committer.
// Handlers of actors run where the Runner runs them.
//
// An Engine may be used from any goroutine. If its store fails, the engine stops (see
// Engine.Failed), because a member must not have promised more to others than its store holds.
//
// This package may change with every version.
package engine
