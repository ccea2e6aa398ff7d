package raftstore

import (
	"slices"

	"github.com/hashicorp/raft"
)

// The first entry of a Raft log may have a note after its configuration, which Raft does not decode. So each
// leader has the note, whichever member has bootstrapped, and whenever that has crashed.

// SetNote sets the note for the next bootstrap.
func (s SanitizingStore) SetNote(note []byte) { s.note.Store(&note) }

// StoreLog is like StoreLogs for one entry. Raft calls it only for a bootstrap.
func (s SanitizingStore) StoreLog(l *raft.Log) error {
	noted := *l
	if note := s.note.Load(); note != nil && l.Index == 1 {
		noted.Data = slices.Concat(l.Data, *note)
	}
	return s.StoreLogs([]*raft.Log{&noted})
}

// Note returns the note of the first entry.
func (s SanitizingStore) Note() ([]byte, error) {
	var l raft.Log
	if err := s.GetLog(1, &l); err != nil || l.Type != raft.LogConfiguration {
		return nil, err
	}
	size := len(raft.EncodeConfiguration(raft.DecodeConfiguration(l.Data)))
	return l.Data[min(size, len(l.Data)):], nil
}
