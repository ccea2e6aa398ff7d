// Package snapshot reads and writes the files of `cluster snapshot`. A file contains the keys of a
// cluster with all their data: state, reminders and undelivered messages. Each key is captured at a
// single stamp.
//
// Files are streamed in blocks, so they may be much larger than memory. Numbers are big-endian. A
// file consists of a magic string with the format version, followed by blocks:
//
//	file    "chainmail snapshot 4\n", blocks
//	block   kind (1 byte), length of the body (4 bytes), CRC-32C of all of that and the body
//	        (4 bytes), body
//
//	kind    body
//	'h'     Head as JSON; the first block
//	'k'     keys, see Pack; any number, in the order of Compare
//	'i'     the index: fingerprints (text), then digests; see AppendFingerprints. One, after the keys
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
// # Formats 2 and 3
//
// Under cluster version 1, a file has a 2 in its first line, and under versions 2 and 3 a 3. In place of
// the index, it has a block 'f' with all fingerprints. An incremental file has the keys that have changed,
// and a key without pages was deleted. To find those, the writer reads all keys of the base.
package snapshot
