package status

import (
	"fmt"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/internal/plural"
)

// Backups are overdue after maxBackupIntervals, as for the alert, but not before minBackupOverdue,
// which an election and a restart can take.
const (
	maxBackupIntervals = 3
	minBackupOverdue   = time.Minute
)

const (
	damagedHint = "see docs/operate/alerts.md#chainmailbackupdamaged"
	overdueHint = "see docs/operate/alerts.md#chainmailbackupoverdue"
	failsHint   = "see docs/operate/alerts.md#chainmailbackupfails"
)

// addBackups adds the problems of scheduled backups.
func (l *problemList) addBackups(f facts) {
	var own problemList
	own.addSchedule(f)
	if f.Backup != nil {
		own.addLastBackup(f.Backup)
	}
	for _, p := range own {
		p.IsOfBackups = true
		*l = append(*l, p)
	}
}

// addSchedule adds that backups have stopped, or depend on who is the leader.
func (l *problemList) addSchedule(f facts) {
	if f.Backup == nil && f.placement.Delivery.BackupRetention == 0 {
		return
	}
	var unconfigured []string
	for _, m := range f.activity.Members {
		if m.Reachable && m.Role == "voter" && m.Backup == nil {
			unconfigured = append(unconfigured, m.ID)
		}
	}
	const next = `give all members the same "backup" block, and restart them; to end backups, give them backup { to = "none" }`
	switch {
	case slices.Contains(unconfigured, f.Leader):
		l.add(levelWarning, "backups have stopped: the leader "+f.Leader+" does not set backup.to", next)
	case len(unconfigured) > 0:
		l.add(levelNotice, "some voters do not set backup.to, so backups stop while one of them is the leader: "+
			plural.List(unconfigured, ", "), next)
	}
}

// addLastBackup adds that backups are damaged, are overdue, or fail.
func (l *problemList) addLastBackup(b *admin.BackupStatus) {
	switch {
	case b.Broken:
		l.add(levelWarning, "a backup is damaged or missing, and no new one has followed yet: "+b.Damage, damagedHint)
	case b.Damage != "":
		l.add(levelNotice, "a backup was damaged or missing, so a new chain has begun: "+b.Damage, damagedHint)
	}
	why := ""
	if b.Error != "" {
		why = ": " + b.Error
	}
	isOverdue := b.Age > max(maxBackupIntervals*b.Every, minBackupOverdue)
	switch {
	case isOverdue && b.Last.IsZero():
		l.add(levelWarning, "there is no backup"+why, overdueHint)
	case isOverdue:
		l.add(levelWarning, fmt.Sprintf("the last backup is %s old%s", b.Age.Round(time.Second), why), overdueHint)
	case b.Error != "":
		l.add(levelNotice, "the last attempt to back up has failed"+why, failsHint)
	}
}
