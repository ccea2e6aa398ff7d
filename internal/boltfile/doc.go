// Package boltfile checks bbolt files before bbolt opens them. The stores of copies and of the log
// use it.
//
// bbolt maps a file into memory and follows the offsets in it. If the file was cut short or has
// flipped bits, the process may crash without a chance to recover, or entries may be missing
// without an error.
//
// The caller opens the file with Open, or passes Options to bbolt. It creates the file with Create.
// So a file at its final path is always complete, and an empty file has lost something. bbolt has no
// checksums for values: the caller has to find flipped bits in them. Check takes bbolt's lock, so it
// never runs while the same file is open for writing.
package boltfile
