package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/coordinator/command"
)

// SanitizingStore is a LogStore that returns no-ops in place of undecodable entries. Otherwise
// such an entry, once committed, would crash every member, and again at each restart.
//
// All members must skip the same entries, even if they run different versions. An entry is
// therefore skipped in only two cases: no version could have written it (see
// command.IsUndecodable), or an operator lists its index in Config.SkipEntries on all members. An
// entry from a newer version is not skipped. Newer members apply it, so this one must stop.
//
// A leader replicates entries as this store returns them, so members with an older version also
// receive the no-op.
type SanitizingStore struct {
	raft.LogStore
	log        hclog.Logger
	skip       []uint64 // Config.SkipEntries
	skipped    *atomic.Uint64
	lastLogged *atomic.Uint64          // index of the last skipped entry that was logged
	note       *atomic.Pointer[[]byte] // see SetNote
}

func newSanitizingStore(s raft.LogStore, log hclog.Logger, skip []uint64) SanitizingStore {
	return SanitizingStore{s, log, skip, new(atomic.Uint64), new(atomic.Uint64), new(atomic.Pointer[[]byte])}
}

// Skipped returns the number of entries that were replaced by no-ops.
func (s SanitizingStore) Skipped() uint64 { return s.skipped.Load() }

// StoreLogs appends entries to the Raft log. It first deletes all existing entries if there is a
// gap between them and the new ones. That happens after Raft has installed a snapshot, which
// covers the gap. At the next start, verifyEntries would mistake the gap for corruption.
//
// Raft could delete the old entries itself when it installs a snapshot (raft.MonotonicLogStore).
// But it would also delete those after the snapshot, which this member may have acknowledged.
func (s SanitizingStore) StoreLogs(ls []*raft.Log) error {
	// Ignore an error from LastIndex. If the file cannot be read, the write below fails too.
	last, err := s.LastIndex()
	leavesGap := err == nil && last > 0 && len(ls) > 0 && ls[0].Index > last+1
	if leavesGap {
		first, err := s.FirstIndex()
		if err == nil {
			err = s.DeleteRange(first, last)
		}
		if err != nil {
			return err
		}
	}
	return s.LogStore.StoreLogs(ls)
}

func (s SanitizingStore) GetLog(i uint64, l *raft.Log) error {
	if err := s.LogStore.GetLog(i, l); err != nil {
		return err
	}
	why := whyMeaningless(l)
	if slices.Contains(s.skip, i) {
		why = `an operator has listed it in "skip_entries"`
	}
	if why == "" {
		return nil
	}
	if previous := s.lastLogged.Swap(i); previous != i { // Raft may read an entry many times
		s.skipped.Add(1)
		s.log.Error("log entry is skipped", "index", l.Index, "term", l.Term, "reason", why)
	}
	l.Type = raft.LogNoop
	l.Data = nil
	return nil
}

// whyMeaningless returns why no version of this software can apply an entry, or "" if some version
// might.
func whyMeaningless(l *raft.Log) string {
	switch l.Type {
	case raft.LogNoop, raft.LogBarrier:
	case raft.LogCommand:
		if command.IsUndecodable(l.Data) {
			return "it is not a command of any version"
		}
	case raft.LogConfiguration:
		if err := CheckConfiguration(l.Data); err != nil {
			return err.Error()
		}
	default:
		return fmt.Sprintf("its type %d is not known", l.Type)
	}
	return ""
}

// CheckConfiguration returns why a configuration of Raft's servers cannot be used, or nil. Raft
// panics if it cannot decode one.
func CheckConfiguration(b []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("configuration of Raft's servers: %v", p)
		}
	}()
	for _, s := range raft.DecodeConfiguration(b).Servers {
		if s.Suffrage == raft.Voter && s.ID != "" && s.Address != "" {
			return nil
		}
	}
	return errors.New("configuration of Raft's servers: no server has a vote")
}
