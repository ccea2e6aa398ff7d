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
// Four rules keep a call from running twice, and from being answered although its effect was lost:
//
//  1. Only a committed outcome is written to its record.
//  2. The actor removes an outcome only after the record has committed it. The same write notes how long
//     records may have outcomes; see [MayHaveRecords].
//  3. While records may have outcomes, a call runs only after a read has found its record empty. If the
//     actor removes the call's outcome after that read has begun, the read is repeated.
//  4. For snapshots, the write and the removal are delivery steps of package messages. So a snapshot has an
//     outcome if and only if it has the effect.
//
// A restore may also import records that no actor knows of; see [ImportedPrefix].
package dedup
