// Package simtest is a deterministic simulator. It runs whole clusters in one goroutine on virtual
// time. It uses the production code of engine/core and coordinator/membership, with an adversarial
// simulation of Raft, the network and the disks. The same seed produces the same run and the same
// trace, event by event.
//
// A run has up to three phases:
//   - The first phase injects faults. Messages are dropped, duplicated and delayed, and links are
//     stalled or cut. Members crash with and without data loss, pause, have slow disks, and
//     receive placements late or skip them. Proposals are lost, delayed or duplicated. Changes are
//     submitted, paused, aborted and retargeted. Some faults are aimed at rare races: they stall
//     one attempt of a call, or delay placements and wipe disks at the end of a stage (aimed.go).
//   - In the second phase all faults end, and the cluster must recover. Every call is answered,
//     the change finishes, and each key has identical copies on its replica set and none
//     elsewhere.
//   - Some runs have a third phase, in which a member dies permanently during a join. Keys that
//     still have a majority must stay available, and the cluster must remove the dead member
//     without an operator.
//
// These invariants are checked throughout (check.go):
//   - no two different states of a key have the same stamp;
//   - the promised epoch and the stamp of a copy never decrease within an incarnation, unless the
//     copy is legitimately dropped or discarded;
//   - no member takes back what it has promised for a collected tombstone;
//   - a promise counts only if it is on the disk, or held in memory below a ceiling on the disk;
//   - acknowledged writes are durable: every read quorum (core.R) of a key's replicas with intact
//     data includes one that has the newest acknowledged stamp;
//   - a commit has a quorum of members that count, and a read without an epoch misses no write
//     that one of the members which it must ask has stored (quorums.go);
//   - the stamps of replies are consistent with real-time order;
//   - placements form a single sequence, and the limits on queued messages are respected;
//   - each call is answered exactly once, by its deadline;
//   - messages from one member to a key are executed in arrival order.
//
// The members use the production store on a backend in memory (storage.go). Their caches mostly hold 1
// to 8 keys for each shard, so that every path meets a miss. In some runs, reads fail.
//
// The history of each key is checked for linearizability (history.go). For append-only lists this
// needs no search. Short list histories, and the histories of all other actors, are checked with
// porcupine. Some writes depend on the state, such as a compare-and-swap, so that an attempt that
// takes effect after its call has failed shows in the history.
//
// In some runs, keys exchange durable messages while snapshots are taken (messages.go).
//
// Loss runs (Options.Faults.Loss) destroy more data than the protocol tolerates. They check only
// that stamps are unique, that calls are answered, and that the second phase completes.
//
// Nothing here is safe for concurrent use, but several Sims may run side by side. The package does
// not test Raft, sockets or PostgreSQL, which have tests of their own.
package simtest
