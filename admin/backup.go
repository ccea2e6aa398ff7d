package admin

import "time"

// BackupStatus describes the scheduled backups of a cluster. The Raft leader makes them, and the
// other members learn of them within seconds.
type BackupStatus struct {
	To    string        `json:"to"`       // the directory of this cluster in the destination
	Every time.Duration `json:"every_ns"` // the time between two backups
	// Last is when the newest complete backup began, so it has every write from before. It is zero if
	// there is none.
	Last time.Time `json:"last,omitzero"`
	// Age is the time since Last, or without one since the member has started.
	Age   time.Duration `json:"age_ns"`
	Error string        `json:"error,omitempty"` // of the last attempt, if that has failed
}
