// Package pebble is the default backend of a store: a directory with a Pebble database
// (github.com/cockroachdb/pebble).
//
// A replica that forgets a promise breaks Paxos. But Pebble opens some damaged databases without an
// error, and just has fewer keys: if a WAL is missing or cut short, or if the MANIFEST is corrupt. It may
// then delete the files that it no longer knows. So this package checks that no write is missing:
//
//   - Writes are numbered. Each one merges its number into one record, which keeps the count and the
//     maximum of the numbers. A gap in the writes makes the count lower than the maximum.
//   - The file HIGH-WATER, which is not Pebble's, has the number of the latest write. It is updated after
//     each write, and synced every second. After a power failure it may therefore be behind by a second.
//     If the disk has also lost synced writes from that second, nothing can detect it.
//   - Both are checked with the database opened read-only, so a damaged one stays as it is.
//
// A bulk copy is written as tables in advance. They are ingested together with the number of a write. So
// that is as atomic and durable as any other write, and its loss is detected in the same way.
//
// A corrupt block of a table is found only when it is read. That read fails, and so does everything
// after it. The damage is recorded in HIGH-WATER, so that the directory is not opened again.
//
// Pebble keeps writing to its open files when the directory is deleted, moved or replaced. So each write
// checks after its sync that HIGH-WATER is still at its path, and fails otherwise. So does the
// creation of a file. Nothing records that failure, so the directory opens when it is put back.
//
// After a failed write, flush or compaction, all calls fail too, and no file changes any more. Pebble
// would end the process in some of these cases. This package hides such errors from it, and blocks the
// goroutine that calls Fatalf.
//
// A value that was replaced or deleted leaves all files within a day; see purge.go.
//
// The Go names in this package may change with every version.
package pebble
