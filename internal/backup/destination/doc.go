// Package destination reads and writes the files of backups, in a directory or in an S3 bucket.
//
// A file gets its name only when it is complete. Each call ends when its context does, and fails
// after a timeout, even if the store hangs in the kernel, as a network file system can. The pieces of an
// upload to a bucket, and of a download, are repeated for some minutes.
//
// The package knows nothing about the names or the content of backups; see package backup.
package destination
