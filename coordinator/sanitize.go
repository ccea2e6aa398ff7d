package coordinator

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// sanitizingStore replaces meaningless entries by entries that do nothing. Otherwise such an entry,
// once committed, would stop every member, and none could start again.
//
// All members must skip the same entries, even if their programs differ. So an entry is skipped in
// only two cases: no version could ever have written it (see membership.Meaningless), or an
// operator lists its index on all members. An entry of a later version is not skipped. That version
// applies it, so this one must stop.
//
// A leader sends entries as this store returns them, so members with an older version also get an
// entry that they can apply.
type sanitizingStore struct {
	raft.LogStore
	log     hclog.Logger
	skip    []uint64 // Config.SkipEntries
	skipped *atomic.Uint64
	told    *atomic.Uint64 // index of the last skipped entry that was logged
}

func newSanitizingStore(s raft.LogStore, log hclog.Logger, skip []uint64) sanitizingStore {
	return sanitizingStore{s, log, skip, new(atomic.Uint64), new(atomic.Uint64)}
}

func (s sanitizingStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs first deletes all old entries if the new ones do not follow them. That is so after Raft
// has installed a snapshot, which has the missing ones. readLog would take the gap for damage.
//
// Raft itself could delete the old entries when it installs a snapshot (raft.MonotonicLogStore).
// But it would also delete those after the snapshot, which this member may have acknowledged.
func (s sanitizingStore) StoreLogs(ls []*raft.Log) error {
	// If the file cannot be read, it cannot be written either. The write then reports it.
	if last, err := s.LastIndex(); err == nil && last > 0 && len(ls) > 0 && ls[0].Index > last+1 {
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

func (s sanitizingStore) GetLog(i uint64, l *raft.Log) error {
	if err := s.LogStore.GetLog(i, l); err != nil {
		return err
	}
	why := meaningless(l)
	if slices.Contains(s.skip, i) {
		why = "an operator has listed it in skip_entries"
	}
	if why == "" {
		return nil
	}
	if s.told.Swap(i) != i {
		s.skipped.Add(1)
		s.log.Error("log entry is skipped", "index", l.Index, "term", l.Term, "reason", why)
	}
	l.Type, l.Data = raft.LogNoop, nil
	return nil
}

// meaningless returns why no member can use an entry, or "" if some member may.
func meaningless(l *raft.Log) string {
	switch l.Type {
	case raft.LogNoop, raft.LogBarrier:
	case raft.LogCommand:
		if membership.Meaningless(l.Data) {
			return "it is no command of any version"
		}
	case raft.LogConfiguration:
		if err := readableConfiguration(l.Data); err != nil {
			return err.Error()
		}
	default:
		return fmt.Sprintf("its type %d is not known", l.Type)
	}
	return ""
}
