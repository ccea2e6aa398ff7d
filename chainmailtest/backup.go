package chainmailtest

import (
	"cmp"
	"fmt"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/backup"
	"chainmail/internal/founding"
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

// sourceOf returns the snapshot from which the cluster is founded. It is zero if that needs a restore, also
// because keys may be pinned to members that join later.
func (c *Cluster) sourceOf(saved *backup.Snapshot) membership.Source {
	if saved == nil || !saved.IsWhole() || c.opts.Members > maxVoters || founding.CheckHead(saved.Chain) != nil {
		return membership.Source{}
	}
	return membership.Source{Location: saved.Path}
}

// awaitFounding waits until the founders have loaded the snapshot.
func (c *Cluster) awaitFounding() {
	c.t.Helper()
	problem := ""
	err := coordinator.Of(c.Node(0)).Await(c.t.Context(), func(p *membership.Placement) bool {
		if p.IsFounding() {
			problem = p.FoundingProblem()
		}
		return problem != "" || len(p.Base) > 0
	})
	if err != nil || problem != "" {
		c.t.Fatalf("chainmailtest: load %s: %s", c.opts.Backup, cmp.Or(problem, fmt.Sprint(err)))
	}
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
