// Package wire encodes the messages of engine/core. Package transport puts them into frames.
//
// # Layout
//
// A frame has 1 to 256 messages with the same head. The head has the version of the sender's cluster
// (1 byte), From and To (words), FromInc, Version and the time at which the messages were sent (8
// bytes each). Then follow the number of
// messages (uv) and, for each of them, its kind (1 byte), its shard of the keys (1 byte) and its
// body. [Together] lists the kinds that may share a frame. Messages of all other kinds travel
// alone. A receiver skips a frame with an unknown kind. At the third one, it closes the connection,
// once for each member.
//
// Integers of fixed width are big-endian. The abbreviation uv stands for an unsigned varint as in
// encoding/binary. A string or byte string is its length (uv) and its bytes. A bool is one byte, 0
// or 1. A list is its count (uv) and its elements.
//
// A word is a string that a frame may repeat, such as a member id or an actor type. The words of a
// frame are numbered in the order in which they first appear. A word is its number (uv). If the
// number is new, the string follows.
//
//	key    = word type, string name
//	epoch  = uv version, uv number, word member
//	stamp  = epoch, uv sequence
//	page   = flags, name, [stamp], sum (4), data
//	         flags: 1 its stamp is that of the commit or copy around it, 2 written as a difference
//	entry  = key, flags, epoch, [uv sequence],
//	         [epoch promised], [list of pages]
//	         flags: 1 the promise is the stamp's epoch, 2 no stamp, 4 pages follow,
//	         8 epoch is shortened
//	sum    = uv
//	result = code (1), app code (2), string text, bytes body, stamp, word owner, uv version
//
// A page's name is a string and its data are bytes. In a list of entries, a page may be written as
// its difference from another page: the page at the same position in the last entry that had pages.
// Name and data are then each written as the number of bytes that both begin with (uv) and the rest
// (a string, or bytes). This form is used if the names and the data together have at least 3 such
// bytes. Names of which one is longer than 64 bytes count as having none in common, and so do data.
//
// The first epoch of an entry is that of its stamp, or its promise if it has no stamp. With flag 8,
// its version and its member are those of the entry before, and so are the low 20 bits of its
// number. Then only the rest of the number is written (uv).
//
// The fields of a body are in the order of engine/core/message.go. The bodies are coded in
// codec.go. A deadline is encoded as the time left, in microseconds (uv), because clocks are
// never compared. The time at which a message was sent is compared only with that of other messages
// of the same sender, to find messages that were delayed. Nothing may follow the last field.
//
// The cluster version decides which kinds of messages and which fields there are. So members with
// older programs can read every message; see package upgrade. A receiver skips a frame of a version
// that it does not know.
//
// Page sums are not checked here. The writer of a page computes its sum, and stores and receivers
// check it.
//
// This package may change with every version.
package wire
