package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// requestFile asks whether a member can read the backup with the given file name. Nothing is stored, so it
// needs no cluster version.
var requestFile = peer.Request[string, bool]{Kind: 0x55, Name: "backup file", From: peer.Listed}

// fileTimeout bounds requestFile. A network file system may have to be mounted for it.
const fileTimeout = 10 * time.Second

// checkShared returns an error if other members answer, and none of them can read b. It is then on this
// member's own disk, as below an empty mount point, and would be lost with that.
func (s *Scheduler) checkShared(ctx context.Context, c *Catalog, b Backup) error {
	if s.dest.Bucket != "" {
		return nil
	}
	asking, done := context.WithTimeout(ctx, fileTimeout)
	defer done()
	// A member that never votes need not mount the directory.
	others := slices.DeleteFunc(slices.Clone(s.member.Placement().Members),
		func(m membership.Member) bool { return m.ID == s.member.ID() || m.Down || m.NonVoter })
	ask := func(ctx context.Context, m membership.Member) (bool, error) {
		return requestFile.Call(ctx, s.member.To(m.ID), b.Name())
	}
	var err error
	for _, answer := range syncx.FanOut(asking, others, ask) {
		switch {
		case answer.Err != nil: // that says nothing about the file
		case answer.Value:
			return nil
		default:
			err = fmt.Errorf("no other member can read the backups that %s saves in %s; "+
				"mount the same directory on all voters, for the same user ID", s.member.ID(), c.Location())
		}
	}
	return cmp.Or(ctx.Err(), err)
}

// canRead answers requestFile. It opens the file, because a network file system may cache a listing.
func (s *Scheduler) canRead(ctx context.Context, name string) (bool, error) {
	if s.dest == nil || !isBackup(name) {
		return false, errors.New("this member has no such backups")
	}
	_, err := s.dest.File(ctx, path.Join(s.member.Placement().ClusterID, name), 1).ReadAt(make([]byte, 1), 0)
	return err == nil, ctx.Err()
}
