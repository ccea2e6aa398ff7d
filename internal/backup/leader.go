package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

var errRestoreBegan = errors.New("a restore has begun during the backup, which starts again")

// leader is a Scheduler during one leadership. Its own fields only save reads of the destination.
type leader struct {
	*Scheduler
	index    *snapshot.Index // of the last backup in indexed
	indexed  []Backup        // its chain, with the sizes that the files had
	verified Backup          // a full backup that is intact, while deletes fail
	damaged  Backup          // a backup that nothing may be based on
	reported Backup          // the last backup of the status
}

// round makes a backup if one is due, and deletes the expired ones. It returns the time until the next.
func (l *leader) round(ctx context.Context) (wait time.Duration, _ error) {
	p, err := l.endSnapshots(ctx)
	if err != nil {
		return 0, err
	}
	c, _, err := list(ctx, l.dest, p.ClusterID)
	if err != nil {
		return 0, err
	}
	// Such files must not pass for this cluster's, or expire those. A save would raise the version past them.
	if c.Newest().Number > p.Version {
		return 0, fmt.Errorf("%s is newer than this cluster, whose data must have been copied or set back; "+
			"change backup.to, or move the backups in %s away", c.Newest().Name(), c.Location())
	}
	chain := l.newestChain(c)
	var last Backup
	if len(chain) > 0 {
		last = chain[len(chain)-1]
	}
	saveErr := l.report(ctx, c, last)
	// This comes first, because it makes room. But no failure of a delete may prevent a backup.
	cleanErr := l.dest.DeleteUploads(ctx, c.Dir, isBackup)
	if last != c.Newest() || timeLeft(l.policy.Every, last, l.member.Now()) == 0 {
		saveErr = l.save(ctx, c, chain)
	}
	if saveErr != nil && ctx.Err() == nil {
		l.noteFailure(saveErr.Error()) // what follows may take long
	}
	// This also follows a failed save, so that a shorter Keep helps against a full destination.
	pruneErr := l.prune(ctx, c)
	return timeLeft(l.policy.Every, c.Newest(), l.member.Now()), cmp.Or(saveErr, pruneErr, cleanErr)
}

// report shows b as the last backup, unless only this member can read it. b is zero if there is none.
func (l *leader) report(ctx context.Context, c *Catalog, b Backup) error {
	if b != l.reported && b.Number != 0 {
		if err := l.checkShared(ctx, c, b); err != nil {
			return err
		}
	}
	l.reported = b
	l.noteLast(b.Began)
	return nil
}

// newestChain returns the chain of the newest backup that is not known to be useless, or nil.
func (l *leader) newestChain(c *Catalog) []Backup {
	for _, b := range slices.Backward(c.Backups) {
		if chain, err := c.Chain(b); err == nil && !slices.Contains(chain, l.damaged) {
			return chain
		}
	}
	return nil
}

// save makes a backup, and adds it to c. It is based on the end of chain, if that is possible.
func (l *leader) save(ctx context.Context, c *Catalog, chain []Backup) error {
	// A full backup follows any loss. It costs more than one on what is left, but that may be damaged too.
	if !l.policy.mayExtend(chain, l.member.Now()) || chain[len(chain)-1] != c.Newest() {
		chain = nil
	}
	saver, err := l.newSaver(ctx, c, chain)
	if err != nil {
		return err
	}
	if saver.Head.Base == nil {
		chain = nil
	}
	defer l.endSnapshots(ctx) // otherwise the next round does, or the next leader
	b := Backup{Began: saver.Head.Began.Truncate(time.Second), IsDuringRestore: snapshot.IsRestoring(l.member.Placement())}
	if chain != nil {
		b.Base = c.Newest().Number
	}
	if b.Number, err = l.beginSnapshot(ctx); err != nil {
		return err
	}
	var index *snapshot.Index
	err = l.dest.Write(ctx, c.path(b), func(w io.Writer) (err error) {
		if index, err = saver.Save(ctx, l.member, b.Number, w); err != nil {
			return err
		}
		// The name is given already. A pause that has ended may have been that of a restore.
		if p := l.member.Placement(); !b.IsDuringRestore && (snapshot.IsRestoring(p) || p.Delivery.Resumed > b.Number) {
			return errRestoreBegan
		}
		return nil
	})
	if chain != nil && IsUnusable(err) { // before upgrade.BucketDigests, a save reads its base
		l.damaged = c.Newest()
	}
	if err != nil {
		return err
	}
	b.Bytes = index.Bytes
	c.Backups = append(c.Backups, b)
	l.index = index
	l.indexed = append(chain, b)
	if err := l.report(ctx, c, b); err != nil {
		return err
	}
	l.noteFailure("")
	l.log.Info("backup saved", "file", c.path(b), "bytes", b.Bytes, "elapsed", l.member.Now().Sub(saver.Head.Began))
	return nil
}

// newSaver returns a saver of what has changed since chain. It saves all keys if chain is of no use.
func (l *leader) newSaver(ctx context.Context, c *Catalog, chain []Backup) (*snapshot.Saver, error) {
	base, err := l.indexOf(ctx, c, chain)
	if err != nil {
		return nil, err
	}
	p := *l.member.Placement() // only now, so that it has each type with a write from before the beginning
	o := snapshot.SaveOptions{ID: rand.Text(), Base: base, BaseFile: c.Newest().Name(), Now: l.member.Now}
	saver, err := snapshot.NewSaver(p, o)
	if errors.Is(err, snapshot.ErrBaseVersion) {
		o.Base = nil
		return snapshot.NewSaver(p, o)
	}
	return saver, err
}

// indexOf returns the index of the last backup in chain, or nil if that is empty or damaged.
func (l *leader) indexOf(ctx context.Context, c *Catalog, chain []Backup) (index *snapshot.Index, _ error) {
	switch {
	case len(chain) == 0:
		return nil, nil
	case slices.Equal(chain, l.indexed) && l.index.PageVersion() >= upgrade.BucketDigests: // before, it needs the files
		return l.index, nil
	}
	in, err := snapshot.OpenIn(catalogDir{ctx, c}, chain[len(chain)-1].Name())
	if err == nil {
		index, err = in.Index()
	}
	if IsUnusable(err) {
		l.log.Warn("the last backup cannot be read, so the next is a full one", "error", err)
		return nil, nil
	}
	return index, err
}

// beginSnapshot returns the version at which the snapshot has begun.
func (l *leader) beginSnapshot(ctx context.Context) (uint64, error) {
	ctx, done := context.WithTimeout(ctx, raftTimeout)
	defer done()
	id := snapshotPrefix + rand.Text()
	if err := l.member.ControlDelivery(ctx, membership.DeliveryCommand{BeginSnapshot: id}); err != nil {
		return 0, err
	}
	running, ok := l.member.Placement().Delivery.Snapshot(id)
	if !ok {
		return 0, errors.New("the snapshot was ended as soon as it began")
	}
	return running.Version, nil
}

// prune deletes the expired backups, after it has read a newer one to its end.
func (l *leader) prune(ctx context.Context, c *Catalog) error {
	expired, successor := l.policy.expired(c.Backups)
	if len(expired) == 0 {
		return nil
	}
	if err := l.verify(ctx, c, successor); err != nil {
		return fmt.Errorf("expired backups are kept, because %s cannot be verified: %w", successor.Name(), err)
	}
	// A restore may have begun since the newest backup, above all during that read, and may need an expired one.
	if snapshot.IsRestoring(l.member.Placement()) {
		return nil
	}
	// The newest go first, so that an interruption leaves no backup without its base.
	for _, b := range slices.Backward(expired) {
		if err := l.dest.Delete(ctx, c.path(b)); err != nil {
			return err
		}
	}
	l.verified = Backup{}
	l.log.Info("expired backups deleted", "files", len(expired))
	return nil
}

func (l *leader) verify(ctx context.Context, c *Catalog, b Backup) error {
	if b == l.verified {
		return nil
	}
	err := snapshot.Check(c.File(ctx, b).Stream(), b.Bytes)
	switch {
	case err == nil:
		l.verified = b
	case IsUnusable(err):
		l.damaged = b
	}
	return err
}
