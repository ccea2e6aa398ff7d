package membership

import (
	"slices"
	"time"

	"chainmail/internal/upgrade"
)

// Delivery is the cluster-wide state that controls the delivery of durable messages: whether it is
// paused, and which backup snapshots are being taken. Package internal/actors/messages explains why
// restores need a pause, and what keys do while a snapshot runs.
type Delivery struct {
	Paused    bool              `json:"paused,omitempty"`  // for all keys, by an operator; see also Restores
	Resumed   uint64            `json:"resumed,omitempty"` // version at which the last pause ended
	Snapshots []RunningSnapshot `json:"snapshots,omitempty"`
	// ImportsUntil is when the last outcome expires that a restore has imported from store format 7, as
	// Unix time in nanoseconds. Until then, calls with an idempotency key look for one.
	ImportsUntil uint64 `json:"imports_until,omitempty,string" since:"2"`

	Restores []RunningRestore `json:"restores,omitempty" since:"4"`
	// Only DeliveryCommands have raised the placement version from RaisedFrom to RaisedTo. That is the
	// last such span; see Placement.fitsPlan.
	RaisedFrom uint64 `json:"raised_from,omitempty" since:"4"`
	RaisedTo   uint64 `json:"raised_to,omitempty" since:"4"`

	// BackupRetention is how long scheduled backups have the data of a deleted key: backup.keep plus backup.full.
	// It is 0 if none are scheduled, and negative if they are kept forever.
	BackupRetention time.Duration `json:"backup_retention,omitempty,string" since:"5"`
	// Adopted is when the last restore of another cluster's snapshot began, as Unix time in milliseconds. That cluster
	// may have issued offsets in any partition of a topic, also in one that the snapshot lacks.
	Adopted int64 `json:"adopted,omitempty" since:"5"`
	// Origins has the IDs of the other clusters whose keys restores have brought here, also by way of a third one, oldest
	// first. Saved work may have run in any of them.
	Origins []string `json:"origins,omitempty" since:"5"`
	// Restored is like Resumed, but leaves out the pauses of operators.
	Restored uint64 `json:"restored,omitempty" since:"5"`
}

// RunningSnapshot identifies a snapshot of the keys' states that is being taken for a backup. It
// is unrelated to Raft's snapshots.
type RunningSnapshot struct {
	ID      string `json:"id,omitempty"`      // chosen by whoever saves it
	Version uint64 `json:"version,omitempty"` // at which it began
	Began   int64  `json:"began,omitempty"`   // Unix time in milliseconds
}

// DeliveryCommand pauses or resumes the delivery of durable messages, begins or ends a backup
// snapshot or a restore, raises Delivery.ImportsUntil, or sets Delivery.BackupRetention. Exactly one
// field is set.
type DeliveryCommand struct {
	Pause, Resume              bool   `json:",omitempty"` // Resume also ends all restores
	BeginSnapshot, EndSnapshot string `json:",omitempty"` // RunningSnapshot.ID
	ImportsUntil               uint64 `json:",omitempty" since:"2"`

	BeginRestore *RunningRestore `json:",omitempty" since:"4"`
	EndRestore   string          `json:",omitempty" since:"4"` // RunningRestore.ID

	BackupRetention *time.Duration `json:",omitempty" since:"5"`
}

const (
	// SnapshotTTL is the time after which the leader ends a snapshot, because its saver must have
	// died.
	SnapshotTTL = 24 * time.Hour
	// maxSnapshots is the number of snapshots that can run at once. One more ends the oldest.
	maxSnapshots = 4
	maxRunningID = 64 // bytes, for a snapshot or a restore
)

// Snapshot returns the running snapshot with the given ID, and whether there is one.
func (d *Delivery) Snapshot(id string) (RunningSnapshot, bool) {
	if i := slices.IndexFunc(d.Snapshots, func(s RunningSnapshot) bool { return s.ID == id }); i >= 0 {
		return d.Snapshots[i], true
	}
	return RunningSnapshot{}, false
}

// isForPause reports whether c begins or ends a pause.
func (c *DeliveryCommand) isForPause() bool {
	return c.Pause || c.Resume || c.BeginRestore != nil || c.EndRestore != ""
}

func (p *draft) controlDelivery(c DeliveryCommand, at int64) Result {
	d := &p.Delivery
	restores := len(d.Restores)
	_, isRunning := d.Snapshot(c.BeginSnapshot + c.EndSnapshot)
	switch {
	case len(c.BeginSnapshot) > maxRunningID:
		return invalid("the snapshot ID is %d bytes; at most %d are allowed",
			len(c.BeginSnapshot), maxRunningID)
	case c.Pause && !d.Paused:
		d.Paused = true
	case c.Resume && d.HasPause():
		d.Paused = false
		d.Restores = nil
		d.Resumed = p.Version + 1
	case c.BeginRestore != nil && !d.HasRestore(c.BeginRestore.ID):
		if r := p.beginRestore(*c.BeginRestore, at); r.Code != CodeOK {
			return r
		}
	case d.HasRestore(c.EndRestore):
		d.Restores = slices.DeleteFunc(slices.Clone(d.Restores), func(r RunningRestore) bool { return r.ID == c.EndRestore })
		d.Resumed = p.Version + 1
	case c.BeginSnapshot != "" && !isRunning:
		kept := d.Snapshots[max(len(d.Snapshots)+1-maxSnapshots, 0):]
		d.Snapshots = append(slices.Clip(kept), RunningSnapshot{c.BeginSnapshot, p.Version + 1, at})
	case c.EndSnapshot != "" && isRunning:
		d.Snapshots = slices.DeleteFunc(slices.Clone(d.Snapshots), func(s RunningSnapshot) bool {
			return s.ID == c.EndSnapshot
		})
	case c.ImportsUntil > d.ImportsUntil:
		d.ImportsUntil = c.ImportsUntil
	case c.BackupRetention != nil && *c.BackupRetention != d.BackupRetention:
		d.BackupRetention = *c.BackupRetention
	default:
		return Result{Code: CodeUnchanged}
	}
	if len(d.Restores) < restores && p.Cluster() >= upgrade.RestoreEnds {
		d.Restored = d.Resumed
	}
	hasNewTypes := len(p.Replicas) != len(p.old.Replicas) // their counts may alter a plan
	if p.Cluster() >= upgrade.LastingPlans && !hasNewTypes {
		if d.RaisedTo != p.Version {
			d.RaisedFrom = p.Version
		}
		d.RaisedTo = p.Version + 1
	}
	p.Version++ // replicas then refuse owners that do not know of this command
	return Result{}
}

// fitsPlan reports whether a change or a loss that was planned for a version may be applied. 0 stands for
// any. Snapshots and pauses alter no quorum, so a scheduled backup does not outdate a plan.
func (p *Placement) fitsPlan(version uint64) bool {
	d := &p.Delivery
	hasSameQuorums := d.RaisedTo == p.Version && d.RaisedFrom <= version && version <= p.Version
	return version == 0 || version == p.Version || hasSameQuorums
}
