package chainmail

import (
	"cmp"
	"fmt"
	"time"

	"chainmail/internal/backup"
	"chainmail/internal/backup/destination"
	"chainmail/internal/member"
)

// Backup holds the settings of scheduled backups. The Raft leader makes them, so give the same
// settings to all members. admin.MemberStatus.Backup reports on them. See docs/operate/backup.md.
type Backup struct {
	// To is a directory that all voters mount, or s3://BUCKET/PREFIX. S3 needs an import of package
	// server/s3, which describes its parameters and credentials. If To is "", this member makes no backups.
	// That is a problem in the status of a cluster that has made some, unless "none" has ended them.
	To    string
	Every time.Duration // time between two backups; default 15 minutes
	Full  time.Duration // time between two full backups; the others have only the changes; default 24 hours
	Keep  time.Duration // how long backups are kept; default 30 days; negative: forever
	// Verify is the time between two reads of the newest backups, which find damage by their medium. The default
	// is 30 minutes. In Amazon S3, which verifies its media itself, it is 30 days.
	Verify time.Duration
}

func (b Backup) check() error {
	switch {
	case b.Every != 0 && b.Every < backup.MinEvery:
		return fmt.Errorf("config: backup.every is %s; at least %s is needed", b.Every, backup.MinEvery)
	case b.Full < 0:
		return fmt.Errorf("config: backup.full is %s; it must not be negative", b.Full)
	case b.Verify < 0:
		return fmt.Errorf("config: backup.verify is %s; it must not be negative", b.Verify)
	case b.To == "":
		return nil
	}
	if _, err := destination.Parse(b.To); err != nil {
		return fmt.Errorf("config: backup.to: %w", err)
	}
	return nil
}

// open returns nil without a destination. It does not touch it, because one that is down must not
// keep a member from starting.
func (b Backup) open(dataDir string) (dest *destination.Destination, _ error) {
	if b.To == "" || b.To == backup.None {
		return nil, nil
	}
	location, err := destination.Parse(b.To)
	if err == nil {
		dest, err = destination.Open(location, dataDir)
	}
	if err != nil {
		return nil, fmt.Errorf("config: backup.to: %w", err)
	}
	return dest, nil
}

func (n *parts) openBackups() error {
	b := n.cfg.Backup
	dest, err := b.open(n.cfg.DataDir)
	policy := backup.Policy{Every: cmp.Or(b.Every, backup.DefaultEvery), Full: cmp.Or(b.Full, backup.DefaultFull),
		Keep: cmp.Or(b.Keep, backup.DefaultKeep), Verify: b.Verify, Off: b.To == backup.None}
	self := member.Backups{Coordinator: n.coord, Self: n.self, Account: &n.budget.Backups}
	n.backups = backup.NewScheduler(self, dest, policy, n.log.Named("backup"))
	return err
}
