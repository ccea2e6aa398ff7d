// Package logs implements the append-only logs that outgrow their key: the partition of a topic, and an
// actor.Log. It starts no goroutine and reads no clock. Package host passes it the requests of a key.
//
// The key holds the bounds of a [Log], its latest entries (the tail) and a list of segments. Segments are
// other keys. The tail moves there by a durable message, which is called sealing. It keeps its entries
// until the reply, so failovers and snapshots need no rule of their own.
//
// [Field] stores an actor.Log in the pages of its key. Package topic stores a partition, and sends its messages. The
// segments of both are run by [RunSegment], and their live readers share one poll through a [Follower].
//
//	key ── store, redact, drop ──► segment    durable messages; the write that removes one handles its reply
//	key ◄──────── lists ────────── segment    "do you need me?", before a drop or a restore
//	reader ──► key, then segment              queries
//
// These rules keep the segments in agreement with the key:
//
//  1. Handlers only change pages. [Maintain] compares the log before and after each write, and adds the
//     messages. So it does not matter what has removed a log: a handler, an operator, a TTL or a restore.
//  2. Creation and restore begin a generation. Cursors and segments carry it. It begins a new segment, which
//     replaces whatever has that name. So an offset of a generation never has two different entries.
//  3. Drops and redactions are sweeps: the key sends one message to the newest segment, where it queues behind
//     any store, and each reply sends it to the one before. So all pending work is in the key's outbox, where
//     an operator cannot discard it while the key has a log. A segment that waits for a store is dropped separately.
//     One sweep of redactions is under way at a time. It has all that were pending when it began.
//  4. A drop is a hint. The segment stays if the key lists it, because the log may have been restored or
//     created again since.
//  5. A restore writes keys first, while delivery is paused. A segment then accepts its saved pages only if its
//     key lists them, and only up to the listed end.
//  6. Until its sweep has ended, a redaction goes along with each redirect to a segment, and with
//     each answer to "do you need me?".
//
// A partition follows rules 4 and 5, and rule 3 for its redactions and its restore. Its messages may be discarded, so
// its reminder sends them again. import.go says how an import fills a log.
//
// # Positions
//
// No position is issued twice, so a reader whose last entry was undone gets rpc.ErrCompacted. A cursor has the
// generation. After a declared loss, the next append begins one for cursors only, and records where the old one has
// ended. A reader whose position is not after that carries on. The readers of a topic store plain offsets. So a
// partition continues at the cluster time in microseconds instead, and stores the gap as a batch without events.
//
// # Pages
//
//	FIELD/                  the first and the next offset, and the bytes ever appended
//	FIELD/generation        8 bytes
//	@log/FIELD/             the rest of the head, in CBOR; an append rarely changes it
//	@log/FIELD/tOFFSET      an entry of the tail
//	@log/FIELD/sN           the list's entry for segment N
//
// Watchers, listings and change feeds see only the first two. Segment N is the key HASH/FIELD/N of the type
// TYPE@log, where HASH stands for the name of the key. It has these pages:
//
//	@owner                  its generation, and the name of its key
//	@entries/OFFSET         the batches of one store, in CBOR
//
// partition.go has the pages of a topic. Its segment N is the key PARTITION/N of the topic's own type.
package logs
