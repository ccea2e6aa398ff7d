// Package simtest runs whole clusters in one goroutine on virtual time. It runs the cores of
// engine/core and the placement of coordinator/membership, exactly as in production, against an
// adversarial log, network and disk. The same seed produces the same run and the same trace, event
// by event.
//
// A run has up to three phases:
//   - In the first phase things go wrong. Messages are lost, doubled, delayed, clogged and cut off.
//     Members crash with and without their memory, pause, have slow disks, and learn placements
//     late or skip them. Proposals are lost, late or doubled. Changes are submitted, paused,
//     aborted and retargeted.
//   - In the second phase everything heals, and everything must be served. Every call is answered,
//     the change finishes, and all copies of a key are equal on its replica set and nowhere else.
//   - Some runs have a third phase, in which a member dies permanently while another one joins.
//     Keys that have a majority must be served all the time, and the cluster must go on without the
//     dead member by itself.
//
// Checked throughout (check.go):
//   - no two states have the same stamp;
//   - promises and stamps of a copy never go back within an incarnation, except by a legal drop or
//     discard;
//   - answered writes stay held: fewer than R(S) counting members of a key's set lack the newest
//     answered stamp;
//   - stamps of answers follow real time;
//   - placements form one sequence, and the bounds on held messages are kept;
//   - each call is answered exactly once and in time;
//   - messages from one member to a key run in the order in which they came.
//
// In some runs the members also write to the store of production (files.go). Their crashes tear records of
// its WAL and interrupt its checkpoints. Each start must read back exactly what was synced.
//
// The history of each key is checked for linearizability (history.go). Lists that only grow decide
// this without a search. Short ones also go to porcupine, as do the histories of all other actors.
//
// Loss runs (Options.Faults.Loss) destroy more than the protocol tolerates. They check only
// uniqueness, answering and the end of the second phase.
//
// Nothing here is safe for concurrent use, but several Sims may run side by side. The package does
// not test Raft, sockets or PostgreSQL, which have tests of their own.
//
// This package may change with every version.
package simtest
