// Package snapshot reads and writes the files of `cluster snapshot`. A file contains the keys of a
// cluster with all their data: state, reminders and undelivered messages. Each key is captured at a
// single stamp.
//
// Files are streamed in blocks, so they may be much larger than memory. Numbers are big-endian. A
// file consists of a magic string with the format version, followed by blocks:
//
//	file    "chainmail snapshot 2\n", blocks; a 3 in place of the 2 from cluster version 2 on
//	block   kind (1 byte), length of the body (4 bytes), CRC-32C of all of that and the body
//	        (4 bytes), body
//
//	kind    body
//	'h'     Head as JSON; the first block
//	'k'     keys, see Pack; any number, in the order of Compare
//	'f'     the fingerprints of buckets, see AppendFingerprints; one, after the keys
//	'e'     End as JSON; the last block, and nothing follows it
//
// Truncation and corruption are detected at any offset. Each block has a checksum, and the trailer
// (End) has a SHA-256 of all bytes before it.
//
// The Head has the cluster version under which the pages were written. A binary that does not support
// it refuses the file. Chain.Converted brings the pages of store format 7 to the first version.
//
// An incremental file names its base file, and contains only the keys that have changed since. A
// key without pages was deleted. A Chain reads an incremental file together with its base files.
// Every file has all fingerprints, by which the next snapshot skips the unchanged buckets.
package snapshot
