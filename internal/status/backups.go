package status

import (
	"fmt"
	"slices"
	"time"

	"chainmail/admin"
)

// Backups are overdue after maxBackupIntervals, as for the alert, but not before minBackupOverdue,
// which an election and a restart can take.
const (
	maxBackupIntervals = 3
	minBackupOverdue   = time.Minute
)

// addBackups adds that scheduled backups are overdue, fail, or depend on who is the leader.
func (l *problemList) addBackups(f facts) {
	b := f.Backup
	if b == nil {
		return
	}
	const next = "see docs/operate/alerts.md#chainmailbackupoverdue"
	why := ""
	if b.Error != "" {
		why = ": " + b.Error
	}
	isOverdue := b.Age > max(maxBackupIntervals*b.Every, minBackupOverdue)
	switch {
	case isOverdue && b.Last.IsZero():
		l.add(levelWarning, "there is no backup"+why, next)
	case isOverdue:
		l.add(levelWarning, fmt.Sprintf("the last backup is %s old%s", b.Age.Round(time.Second), why), next)
	case b.Error != "":
		l.add(levelNotice, "the last attempt to back up has failed"+why, "see docs/operate/alerts.md#chainmailbackupfails")
	}
	makesNone := func(m admin.MemberStatus) bool { return m.Reachable && m.Role == "voter" && m.Backup == nil }
	if slices.ContainsFunc(f.activity.Members, makesNone) {
		l.add(levelNotice, "some voters have no backup.to, so backups stop while one of them is the leader",
			"give all members the same block backup")
	}
}
