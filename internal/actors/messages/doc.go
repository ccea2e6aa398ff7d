// Package messages implements durable messages between keys: a transactional outbox from which the
// receiver pulls. The package is pure. Its caller passes in the time, and makes the calls that an
// [Endpoint] asks for.
//
//	sender                                   receiver
//	commit: state, and M in the queue
//	          -- notify ------------------>  a hint; repeated while messages wait
//	          <- fetch -------------------   a linearizable read; returns a batch
//	                                         commit: the effect of M, and the cursor "M"
//	          <- fetch, ack M, outcome ---   returns the next batch
//	commit: M is removed
//	                                         commit: the cursor is dropped
//
// Four rules make each message take effect exactly once, in the order of its queue. None uses a clock.
// integration/model/messages.pml checks them.
//
//  1. A message runs only in the activation that fetched it, and only if the cursor is still the one that
//     it was fetched with, or the preceding message of the same batch.
//  2. The receiver acknowledges a cursor only after it is committed.
//  3. The sender removes messages up to the acknowledged one if it still has that one, and otherwise
//     removes nothing. IDs are compared for equality, never for order.
//  4. The receiver drops a cursor only after the sender has answered a fetch that acknowledges it.
//
// # Pages
//
// These pages outlive the key's state. PEER is a hash of the other key, and N a position in a queue.
//
//	@msg/pending/out/PEER/N  a Message in the queue for one receiver
//	@msg/pending/in/PEER     the cursor for one sender
//	@msg/delayed/TIME/...    a Message that enters its queue at that time
//	@msg/dead/ID             a Message that has failed: a dead letter, which an operator or an erasure removes
//
// A page that cannot be decoded is logged and listed, and stays until an operator discards it. It
// holds up its own queue, and nothing else. A reminder also ends when its key expires.
//
// # Snapshots and restores
//
// A snapshot reads keys at different times. That alone could find a payment in both accounts, or in
// neither. A key takes a delivery step when it runs a message, removes one, or drops a cursor. Each step
// follows a commit of the other key. While a snapshot runs, a key saves its pre-image before its first step,
// and the snapshot takes the pre-image instead of the key. So no step after the beginning is in the
// snapshot, and delivery continues.
//
// Each answer carries its placement version, and a key acts on an answer only once it knows that version.
// So it knows of every snapshot that the other key knew of. A key that a snapshot has read cannot answer with
// an older version, see protocol.Delivery. This is the algorithm of Lai and Yang, "On distributed snapshots"
// (1987), with placement versions as colors.
//
// A restore writes keys at different times too. So while it runs, no step is taken in a queue that has one of its
// keys at either end. That covers the segments of their logs, which exchange messages with no other key. Afterwards,
// keys ignore the answers that were given before it ended. A restored message may have run since it was saved; see [Hold].
package messages
