// Package disk creates files and directories durably, and checks bbolt files before bbolt opens them.
//
// Syncing a file makes only its content durable. Its name is stored in the directory, so Create,
// Rename and MkdirAll sync the directory too.
//
// A data directory may be a mount point or a link, which cannot be renamed. Dir archives those too.
//
// bbolt maps a file into memory and follows the offsets in it. If the file was cut short or has
// flipped bits, the process may crash without a chance to recover, or entries may be missing
// without an error.
//
// Callers create a bbolt file with Create. So a file at its final path is always complete, and an
// empty file means that data was lost. They pass BoltOptions to bbolt.
// bbolt has no checksums for values, so callers must detect corrupt values themselves. CheckBolt
// takes bbolt's file lock, so it never runs while the file is open for writing.
package disk
