package admin

import "time"

// BackupStatus describes the scheduled backups of a cluster. The Raft leader makes them, and the
// other members learn of them within seconds.
type BackupStatus struct {
	To    string        `json:"to"`       // the directory of this cluster in the destination
	Every time.Duration `json:"every_ns"` // the time between two backups
	// Last is when the newest good backup began, so it has every write from before. It is zero if
	// there is none. A backup is good once it has been read back, and until damage is found in its chain.
	Last  time.Time `json:"last,omitzero"`
	Bytes int64     `json:"bytes,omitempty"` // of the files that a restore of that backup reads
	// Age is the time since Last, or without one since the member has started.
	Age   time.Duration `json:"age_ns"`
	Error string        `json:"error,omitempty"` // of the last attempt, if that has failed
	// Damage says which file of the newest chain was damaged or deleted. It stays for a day after DamageFound,
	// and while Broken is set.
	Damage      string    `json:"damage,omitempty"`
	DamageFound time.Time `json:"damage_found,omitzero"`
	Broken      bool      `json:"broken,omitempty"` // no good backup has followed the damage yet
}
