package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	bolterrors "go.etcd.io/bbolt/errors"

	"chainmail/coordinator/command"
	"chainmail/internal/disk"
	"chainmail/internal/watchdog"
)

// Stores are where a Raft node keeps its state.
type Stores struct {
	Log       SanitizingStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	io.Closer
	Link   disk.Link       // of the log file; zero for in-memory stores
	Broken <-chan error    // receives the error of a failed write; nil for in-memory stores
	Halted <-chan struct{} // closed when such an error has ended Raft's main loop; nil likewise
}

const (
	logCache      = 512
	keepSnapshots = 2
	File          = "raft.db"
)

// Open opens or creates the stores of a member in dir, or in memory if dir is "". skip has the indexes of
// entries that are read as no-ops. It returns disk.ErrDamaged if a file is corrupt or has lost data.
func Open(dir, member string, log hclog.Logger, watch *watchdog.Watch, skip []uint64) (*Stores, error) {
	if dir == "" { // no data directory: the Raft state ends with the process
		mem := raft.NewInmemStore()
		return &Stores{Log: newSanitizingStore(mem, log, skip), Stable: mem,
			Snapshots: raft.NewInmemSnapshotStore(), Closer: io.NopCloser(nil)}, nil
	}
	path := filepath.Join(dir, File)
	db, err := openLog(path, skip)
	if err != nil {
		return nil, explainLog(path, member, err)
	}
	db.watch = watch
	// Writes to a deleted or moved file still succeed, so each one checks this link.
	db.link, err = disk.NewLink(path)
	if err != nil {
		db.Close()
		return nil, explainLog(path, member, err)
	}
	cache, err := raft.NewLogCache(logCache, db)
	if err != nil {
		db.Close()
		return nil, err
	}
	snaps, err := openSnapshots(dir, log)
	if err != nil {
		db.Close()
		return nil, err
	}
	// A crash while a snapshot was installed may have left entries that conflict with it.
	err = repairLog(db, snaps)
	if err == nil {
		err = undoPartialBootstrap(db)
	}
	if err != nil {
		db.Close()
		return nil, explainLog(path, member, err)
	}
	// The cache returns entries as they were written, so the sanitizing must come on top of it.
	return &Stores{Log: newSanitizingStore(cache, log, skip),
		Stable: db, Snapshots: snaps, Closer: db, Link: db.link, Broken: db.broken, Halted: db.halted}, nil
}

// openSnapshots opens the snapshots in dir. Raft drops log entries once it has a snapshot, but its store
// syncs neither the name of its own directory, nor the names of a snapshot's files.
func openSnapshots(dir string, log hclog.Logger) (CheckedSnapshots, error) {
	path := filepath.Join(dir, "snapshots")
	if err := disk.MkdirAll(path, 0o755); err != nil {
		return CheckedSnapshots{}, err
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, keepSnapshots, log)
	return CheckedSnapshots{syncedSnapshots{files, path}}, err
}

// syncedSnapshots syncs the directory of each new snapshot.
type syncedSnapshots struct {
	raft.SnapshotStore
	dir string
}

func (s syncedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration,
	serversIndex uint64, transport raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, servers, serversIndex, transport)
	if err != nil {
		return nil, err
	}
	// Both files exist by now. Close renames the directory, and must find their names durable.
	if err := disk.SyncDir(filepath.Join(s.dir, sink.ID()+".tmp")); err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	return sink, nil
}

// explainLog wraps an error from opening the Raft log, and appends the remedy if one is known.
func explainLog(path, member string, err error) error {
	err = fmt.Errorf("open the Raft log %s of member %s: %w", path, member, err)
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return fmt.Errorf("%w; another process has it open: stop that first", err)
	case errors.Is(err, disk.ErrDamaged):
		return fmt.Errorf("%w; the member may have forgotten what it voted for or acknowledged: "+
			`rename the "raft" directory (or move its files away, if it is a mount point or a link), `+
			"leave the other files as they are, and start it again, so that it joins without a vote. "+
			"One member at a time", err)
	case errors.Is(err, disk.ErrForeign):
		return fmt.Errorf("%w; name another data directory, or move the file away", err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w; let the member's user read and write the file and its directory", err)
	}
	return err
}

// OpenBolt opens the log file without verifying it.
func OpenBolt(path string) (CheckedStore, error) {
	db, err := raftboltdb.New(raftboltdb.Options{Path: path, MsgpackUseNewTimeFormat: true,
		BoltOptions: disk.BoltOptions()})
	return CheckedStore{BoltStore: db, broken: make(chan error, 1), halted: make(chan struct{})}, err
}

// openLog opens and verifies the Raft log file. A new file is created under a temporary name and
// renamed when it is complete, so an empty file at path always means that data was lost.
func openLog(path string, skip []uint64) (db CheckedStore, err error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := disk.Create(path, func(fresh string) error {
			db, err := OpenBolt(fresh)
			if err != nil {
				return err
			}
			return db.Close()
		}); err != nil {
			return db, err
		}
	}
	// This comes first, because bbolt would silently use an older state if a meta page is corrupt.
	indexes, err := checkLog(path)
	if err != nil {
		return db, err
	}
	db, err = OpenBolt(path)
	if err != nil {
		return db, err
	}
	err = verifyEntries(db, indexes, skip)
	if err != nil {
		db.Close()
	}
	return db, err
}

// The buckets of hashicorp/raft-boltdb. In bucketConf, hashicorp/raft stores the current term, and
// the term and candidate of the last vote.
const (
	bucketLogs, bucketConf = "logs", "conf"
	CurrentTerm            = "CurrentTerm"
)

var confKeys = []string{CurrentTerm, "LastVoteTerm", "LastVoteCand"}

// checkLog checks the Raft log file for corruption before bbolt maps it, and returns the indexes
// of its entries. If a meta page is corrupt, bbolt falls back to the older one, and the member
// would forget a vote or an acknowledged entry.
func checkLog(path string) (indexes []uint64, err error) {
	_, buckets, err := disk.CheckBolt(path, func(bucket string, key, value []byte) error {
		switch {
		case bucket == bucketLogs && len(key) == numberSize:
			indexes = append(indexes, binary.BigEndian.Uint64(key))
		case bucket == bucketConf && slices.Contains(confKeys, string(key)):
			_, err := valueOf(key, value)
			return err
		default:
			return fmt.Errorf("entry %q of %d bytes does not belong there", key, len(value))
		}
		return nil
	})
	ours := []string{bucketConf, bucketLogs}
	switch {
	case err != nil || slices.Equal(buckets, ours):
		return indexes, err
	case slices.ContainsFunc(buckets, func(b string) bool { return !slices.Contains(ours, b) }):
		return nil, fmt.Errorf("the file has the buckets %q: %w", buckets, disk.ErrForeign)
	}
	return nil, fmt.Errorf("the file has only the buckets %q: %w", buckets, disk.ErrDamaged)
}

// verifyEntries verifies all entries at startup, because Raft would panic on an entry that it
// cannot read. It tolerates the entries that SanitizingStore skips later.
func verifyEntries(db CheckedStore, indexes, skip []uint64) error {
	term, err := db.GetUint64([]byte(CurrentTerm))
	// A new store has no term yet. A term that was lost is detected by the entries below.
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return err
	}
	for n, i := range indexes {
		// Entries are only deleted at the ends of the log, so a gap means that some are lost.
		if n > 0 && i != indexes[n-1]+1 {
			return fmt.Errorf("entry %d follows entry %d: %w", i, indexes[n-1], disk.ErrDamaged)
		}
		var l raft.Log
		if err := db.GetLog(i, &l); err != nil {
			return err
		}
		// Raft stores a term before its entries, so the term was lost, and perhaps a vote too.
		if l.Term > term {
			return fmt.Errorf("entry %d is of term %d, in term %d: %w", i, l.Term, term, disk.ErrDamaged)
		}
		isSkipped := whyMeaningless(&l) != "" || slices.Contains(skip, i)
		if isSkipped || l.Type != raft.LogCommand {
			continue
		}
		// Such an entry may be from a newer version. Other members apply it, so it cannot be skipped.
		if _, err := command.Decode(l.Data); err != nil {
			return fmt.Errorf("entry %d: %w; start the version of this program that wrote it. "+
				`If there is none, list the entry in "skip_entries" on all members`, i, err)
		}
	}
	return nil
}

// bootstrapTerm is the term of a cluster's first entry. Elections begin with the next one.
const bootstrapTerm = 1

// undoPartialBootstrap resets the term of a member that has crashed between the two writes of a
// bootstrap: the term, and the first entry. Raft would take the term for a cluster, and refuse
// every later bootstrap. The reset forgets no vote, because that term has no election.
func undoPartialBootstrap(db CheckedStore) error {
	// verifyEntries has read the term, so an error means that there is none.
	if term, _ := db.GetUint64([]byte(CurrentTerm)); term != bootstrapTerm {
		return nil
	}
	if last, err := db.LastIndex(); last > 0 || err != nil {
		return err
	}
	return db.Set([]byte(CurrentTerm), make([]byte, numberSize)) // SetUint64 may end the goroutine
}

// newestIntactSnapshot returns the index and term of the newest snapshot that matches its checksum.
// Raft will load that one. Without snapshots the index is 0.
func newestIntactSnapshot(snaps raft.SnapshotStore) (index, term uint64, err error) {
	list, err := snaps.List()
	if err != nil {
		return 0, 0, err
	}
	for _, s := range list {
		if _, r, err := snaps.Open(s.ID); err == nil {
			return s.Index, s.Term, r.Close()
		}
	}
	return 0, 0, nil
}

// repairLog deletes all entries of a Raft log that conflicts with the newest intact snapshot. The
// snapshot wins, because it covers only committed entries. There are two kinds of conflict:
//   - The log has a different term at the snapshot's index. A follower would then install the same
//     snapshot over and over (hashicorp/raft#697).
//   - The log ends before that index, because the member stopped while it was installing the
//     snapshot. New entries would then leave a gap.
//
// If the log starts too late to continue the snapshot, a newer snapshot must be corrupt, and
// repairLog returns disk.ErrDamaged.
func repairLog(log raft.LogStore, snaps raft.SnapshotStore) error {
	index, term, err := newestIntactSnapshot(snaps)
	if err != nil {
		return err
	}
	first, err := log.FirstIndex()
	if err != nil {
		return err
	}
	if first > index+1 {
		return fmt.Errorf("the log begins at entry %d, and the newest intact snapshot ends at entry %d: %w",
			first, index, disk.ErrDamaged)
	}
	last, err := log.LastIndex()
	if err != nil {
		return err
	}
	if last == 0 || first > index { // the log is empty, or begins right after the snapshot
		return nil
	}
	// If the terms match, the log continues the snapshot. Its later entries must then stay, because
	// this member may have acknowledged them.
	if last >= index {
		var l raft.Log
		if err := log.GetLog(index, &l); err != nil || l.Term == term {
			return err
		}
	}
	return log.DeleteRange(first, last)
}
