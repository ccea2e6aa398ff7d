// Package disk creates files and directories durably, and checks bbolt files before bbolt opens them.
//
// Syncing a file saves only its content. Its name is part of the directory, so Create, Rename and
// MkdirAll sync that too.
//
// bbolt maps a file into memory and follows the offsets in it. If the file was cut short or has
// flipped bits, the process may crash without a chance to recover, or entries may be missing
// without an error.
//
// The caller opens the file with OpenBolt, or passes BoltOptions to bbolt. It creates the file with Create.
// So a file at its final path is always complete, and an empty file has lost something. bbolt has no
// checksums for values: the caller has to find flipped bits in them. CheckBolt takes bbolt's lock, so it
// never runs while the same file is open for writing.
package disk
