package admin

import "time"

// SaveOptions configure chainmail.Admin.Save. The zero value saves all keys to a new file.
type SaveOptions struct {
	// Base is the path of an earlier snapshot in the same directory. Only what has changed since then is
	// written, so a restore needs both files.
	Base      string
	Types     []string // only the keys of these actor types, with their logs
	Overwrite bool     // replace the file if it exists
}

// Saved is the result of a save. Its numbers leave out what only the base contains.
type Saved struct {
	Path  string // of the file that was written
	Keys  int    // including the segments of logs, and the records of idempotency keys
	Bytes int64  // of those keys, before compression
}

// RestoreOptions configure chainmail.Admin.Restore. The zero value restores all keys that do not exist.
type RestoreOptions struct {
	// AsOf chooses the newest backup of a destination that had ended by then. The default is the newest of all.
	AsOf      time.Time
	Type      string // only the keys of this actor type
	Key       string // only this key of Type
	Prefix    string // only the keys that begin with it, in Type or in all types but topics
	Overwrite bool   // also replace the keys that have another state now
	DryRun    bool   // change nothing, and only report what would happen
}

// Restored is the result of a restore.
type Restored struct {
	Path    string // of the snapshot's newest file
	Written int    // keys that were set to their saved state
	Same    int    // keys that had it already
	// Kept lists the keys that have another state and were not replaced, as TYPE/KEY, sorted. After a dry run
	// with Overwrite, it lists those that would be replaced.
	Kept    []string
	Expired int // keys that were skipped, because their TTL has passed
	Erased  int // keys that were skipped, because they were erased after the snapshot

	// This work could take effect twice, so it waits for an operator.
	DeadLetters int // saved messages and reminders; see chainmail.Messages
	PausedRuns  int // saved runs of workflows

	SkippedTicks   int      // repeating reminders that go on with their next tick, in place of a past one
	AbandonedTypes []string // restored actor types that no member's program has, sorted
}

// UpgradeOptions configure chainmail.Admin.FinalizeUpgrade.
type UpgradeOptions struct {
	// Type names an actor type. The rollout of its newest schema version then becomes final, and the cluster
	// version stays as it is.
	Type string
}
