// Package wire encodes the messages of engine/core. Package transport puts them into frames.
//
// # Layout
//
// A frame holds 1 to 256 messages that share one header. The header has the sender's cluster
// version (1 byte), From and To (words), and FromInc, Version and the send time (8 bytes each). It
// is followed by the number of messages (uv) and, for each message, its kind (1 byte), its shard
// (1 byte), Wall (uv, from cluster version 5 on) and its body. [Together] lists the kinds that may
// share a frame. A message of any other kind has a frame of its own. A receiver skips a frame with an
// unknown kind. On the third such frame it closes the connection, but only once per member.
//
// Integers of fixed width are big-endian. The abbreviation uv stands for an unsigned varint as in
// encoding/binary. A string or byte string is its length (uv) and its bytes. A bool is one byte, 0
// or 1. A list is its count (uv) and its elements.
//
// A word is a string that is likely to repeat within a frame, such as a member ID or an actor type.
// Words are numbered in order of first appearance in the frame, which forms a string table. A word
// is encoded as its number (uv). On its first appearance, the string follows the number.
//
//	key    = word type, string name
//	epoch  = uv version, uv number, word member
//	stamp  = epoch, uv sequence
//	page   = flags, name, [stamp], sum (4), data
//	         flags: 1 stamp omitted (same as the enclosing commit or copy), 2 prefix-compressed
//	entry  = key, flags, epoch, [uv sequence],
//	         [epoch promised], [list of pages]
//	         flags: 1 the promise is the stamp's epoch, 2 no stamp, 4 pages follow,
//	         8 epoch is abbreviated
//	digest = flags, [first token (8), key], [last token (8)], [key end], sum (16)
//	         flags: 1 it begins where the previous one ends, 2 the last token is the first,
//	         4 it ends at a key, 8 it is divisible
//	         before cluster version 5: first token (8), last token (8), sum (16)
//	result = code (1), app code (2), string text, bytes body, stamp, word owner, uv version,
//	         bool has side effects
//
// An entry is one copy (protocol.SentCopy). A page's name is a string and its data is a byte string. In
// a list of entries, a page may be prefix-compressed against the page at the same index in the last
// entry that had pages. Name and data are then each written as the length of the shared prefix (uv)
// followed by the suffix (a string or byte string). This encoding is used if the two prefixes total
// at least 3 bytes. If either name is longer than 64 bytes, the names count as having no shared
// prefix. The same rule applies to the data.
//
// The first epoch of an entry is that of its stamp, or its promise if it has no stamp. With flag 8,
// the epoch's version, its member and the low 20 bits of its number are those of the previous
// entry, and only the remaining high bits of the number are written (uv).
//
// The bodies are declared in engine/protocol/message.go, and codec.go defines their field order. A
// deadline is encoded as the time remaining, in microseconds (uv), because the clocks of different
// members are never compared. The send time is compared only with that of other messages from the
// same sender, to detect delayed messages. Trailing bytes after the last field are an error.
//
// The cluster version determines which message kinds and fields are in use, so that members with an
// older binary can read every message; see package upgrade. A receiver skips a frame with a cluster
// version that it does not know.
//
// This package does not verify page checksums. The writer of a page computes its checksum, and
// stores and receivers verify it.
//
// The Go names in this package may change with every version.
package wire
