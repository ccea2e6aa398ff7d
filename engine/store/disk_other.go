//go:build !linux

package store

import "os"

// openDisk opens a file. The system may answer reads from its cache.
func openDisk(path string) (*os.File, error) { return os.Open(path) }

// surelySame is a short cut for same that only Linux needs.
func surelySame(string, os.FileInfo, int64) bool { return false }

// synced is a file whose Sync makes the content durable.
type synced struct{ *os.File }
