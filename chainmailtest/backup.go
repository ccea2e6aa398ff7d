package chainmailtest

import (
	"cmp"
	"time"

	"chainmail/internal/backup"
	memberpkg "chainmail/internal/member"
	"chainmail/internal/restore"
)

// openBackup returns the snapshot of Options.Backup, or nil without one. It moves the clock to the end of that,
// or the saved TTLs and reminders would be decades away in a synctest bubble.
func (c *Cluster) openBackup() *backup.Snapshot {
	c.t.Helper()
	if c.opts.Backup == "" {
		return nil
	}
	saved, err := backup.Open(c.t.Context(), c.opts.Backup, backup.OpenOptions{})
	if err != nil {
		c.t.Fatalf("chainmailtest: open the backup: %v", err)
	}
	c.clock.skipped.Store(int64(max(time.Until(saved.Began), time.Until(saved.End.Ended), 0)))
	return saved
}

func (c *Cluster) restore(saved *backup.Snapshot) {
	c.t.Helper()
	node := c.Node(0)
	cluster := restore.OnMember(memberpkg.Of(node), node.Admin().Limits().Queued)
	result, err := restore.Run(c.t.Context(), cluster, saved.Chain, restore.Options{})
	result.MissingMembers = nil // a test has none of the saved members
	if err := cmp.Or(err, result.Incomplete(restore.Options{})); err != nil {
		c.t.Fatalf("chainmailtest: restore %s: %v", saved.Path, err)
	}
}
