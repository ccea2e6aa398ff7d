// Package snapshot reads and writes the files of `cluster snapshot`. A file contains the keys of a
// cluster with all their data: state, reminders and undelivered messages. Each key is captured at a
// single stamp.
//
// Files are streamed in blocks, so they may be much larger than memory. Numbers are big-endian. A
// file consists of a magic string with the format version, followed by blocks:
//
//	file    "chainmail snapshot 5\n", blocks
//	block   kind (1 byte), length of the body (4 bytes), CRC-32C of all of that and the body
//	        (4 bytes), body
//
//	kind    body
//	'h'     Head as JSON; the first block
//	'k'     keys, see Pack; any number, in the order of Compare
//	'i'     the index: fingerprints (text), then digests; see AppendFingerprints. One, after the keys
//	'r'     the rest of the index: runs; see appendRuns. One, directly after 'i'
//	'e'     End as JSON; the last block, and nothing follows it
//
// Truncation and corruption are detected at any offset. Each block has a checksum, and the trailer
// (End) has a SHA-256 of all bytes before it.
//
// The Head has the cluster version under which the pages were written. A binary that does not support
// it refuses the file. Chain.Converted brings the pages of store format 7 to the first version.
//
// # Incremental files
//
// An incremental file names its base file. A Chain reads it together with its base files, and a Saver
// writes it from the Index of that chain, without reading a key of it.
//
// The index has two hashes for a Bucket. By its Fingerprint, members skip the bucket. By its digest,
// which is the first 16 bytes of the SHA-256 of its encoded keys, the writer drops a bucket that
// members have sent although the base has the same keys. A file has only the entries that differ from
// those of its base, and the zero hash removes one. Its digests say where a bucket's keys are:
//
//	digest         keys of the bucket
//	none           those of the base
//	zero           none
//	1, then zeros  those of the base, overlaid with those of this file
//	any other      those of this file
//
// Readers need the index before the keys. They find it by End.IndexOffset.
//
// # Runs
//
// All records of an actor have its token, so one bucket may have millions of keys. In a large bucket, the
// records of one type at one token form a Run. A Page has no records of a run. The Saver reads them after
// their actor, in pages of their own.
//
// The names of records are hashes, so a few changes touch every range of names. The index therefore divides a
// run by the batches in which the actor has moved its outcomes; see dedup.BatchOf. A part is a Span of batches,
// with a digest of its records. New records come in new batches, and old ones expire together:
//
//	batches     0-2       3-5        6-8    9-11   12-13
//	base        part      part       part   part
//	now         expired   expiring   same   same   new
//	this file             the rest                 all
//
// Members compute the digests of the parts that the base has, and send only the other records. A part whose
// digest differs, as after an erasure, is written again.
//
// The entry of a run lists all its parts, and names for each the one file that has its records. That overrides
// the digest of the bucket. A record in no part follows its bucket, whose digest also covers the entry.
//
// # Formats 2 to 4
//
// Under cluster version 4, a file has a 4 in its first line, no block 'r', and no runs.
//
// Under cluster version 1, a file has a 2 in its first line, and under versions 2 and 3 a 3. In place of
// the index, it has a block 'f' with all fingerprints. An incremental file has the keys that have changed,
// and a key without pages was deleted. To find those, the writer reads all keys of the base.
package snapshot
