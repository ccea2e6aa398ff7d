// Package dedup recognizes repeated calls. What a key knows of them is stored in its pages, so it is
// committed and moved together with the state. The package is pure.
//
// # Automatic retries
//
// A caller numbers its requests in a [Session]. Each key records outcomes in a [Table]: those of all
// requests that have changed it, and those of all repeats. It evicts them after some seconds.
//
// # Idempotency keys
//
// A caller that chooses an idempotency key may repeat its call for a day. The actor commits the call's
// [Outcome] with its effect, in one round, and answers repeats from that page.
//
// A copy is loaded and repaired as a whole, so an actor has room for only about a hundred outcomes. It moves
// the others in batches, each to a key of its own: a record.
//
//	actor                                     record
//	commit: the effect, and the outcome
//	          -- write, in the background ->  commit: the outcome, until it expires
//	commit: the outcome is removed
//	a call whose outcome it does not have
//	          -- read ----------------------> the outcome, or none
//	answers a repeat, or runs the call
//
// A record has the replicas of its actor; see protocol.Key.Record. So a call needs no other member.
//
// Four rules keep a call from running twice, and from being answered although its effect was lost:
//
//  1. Only a committed outcome is written to its record.
//  2. The actor removes an outcome only after the record has committed it. The same write counts the
//     removal, and notes how long records may have outcomes.
//  3. While records may have outcomes, a call runs only after a read has found its record empty; see
//     [Lookups]. If the actor removes the call's outcome after that read has begun, the read is repeated.
//  4. For snapshots, the removal is a delivery step of package messages. So a snapshot has the records of all
//     outcomes that its actors lack. [SkipsPreImages] is the one exception.
//
// # Restores
//
// A restore replaces the outcomes of an actor together with its state. It removes no record. Instead, the
// pages of the actor tell which records count. Its history consists of branches, and each has its own records:
//
//	branch A   removals 0, 1, 2 | snapshot | 3, 4           the saved page of A counts only 0 to 2
//	branch B                               | restore | 0, 1  the restore closes A
//
// So the result depends neither on clocks, nor on the order in which keys are restored. The records of an
// actor that keeps its state do no harm.
//
// # Erasures
//
// An erasure removes the results from outcomes and records, and keeps the rest; see [EraseOutcomes]. Its
// [Mark] stays on the key, and tells a restore which saved data is older.
//
// # Older records
//
// In cluster version 1, all records are in one branch without an ID, and have tokens of their own. Their times
// of expiry stand in for the count; see [Lookup.Finds]. They are read until the last one has expired.
//
// A restore may also import records that no actor knows of; see [ImportedPrefix].
package dedup
