package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/backup/destination"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
)

// leader is a Scheduler during one leadership. A later one reads the destination again in place of these fields.
type leader struct {
	*Scheduler
	index   *snapshot.Index // of the backup with the number indexed
	indexed uint64

	listedAt time.Time          // of the last attempt
	reads    int                // that have begun and not ended; see auditMeanwhile
	readings map[Backup]reading // nil before the first listing
	counted  uint64             // backups with a higher number are new, and have not been read back
	broken   uint64             // no backup up to this number may be extended, because its chain has lost a file
	reported Backup             // the last backup of the status

	leases    map[destination.Entry]time.Time // when each was first listed
	expiredAt time.Time                       // since when backups wait for their deletion; zero if none does
}

// round audits the backups, makes one if that is due, and deletes the expired ones. It returns the time until the next.
func (l *leader) round(ctx context.Context) (wait time.Duration, _ error) {
	began := time.Now()
	c, err := l.begin(ctx)
	if err != nil {
		return 0, err
	}
	// A new leader reads the chain only after the save, or frequent elections would prevent all backups.
	check := l.audit
	if len(l.readings) == 0 {
		check = l.report
	}
	check(ctx, c) // the audit below repeats an error
	// This comes first, because it makes room. But no failure of a delete may prevent a backup.
	cleanErr := l.dest.DeleteUploads(ctx, c.Dir, isBackup)
	if l.untilNext(c) == 0 {
		err = l.save(ctx, c)
	}
	l.noteFailureEarly(ctx, err)
	err = cmp.Or(err, l.audit(ctx, c))
	l.noteFailureEarly(ctx, err)
	// This also follows a failed save, so that a shorter Keep helps against a full destination.
	pruneErr := l.prune(ctx, c, began)
	return min(l.untilNext(c), auditInterval), cmp.Or(err, pruneErr, cleanErr)
}

// begin brings the placement up to date, and lists the backups.
func (l *leader) begin(ctx context.Context) (*Catalog, error) {
	p, err := l.updatePlacement(ctx)
	if err != nil {
		return nil, err
	}
	c := &Catalog{Dir: p.ClusterID}
	if err := l.relist(ctx, c); err != nil {
		return nil, err
	}
	// Such files must not pass for this cluster's, or expire those. A save would raise the version past them.
	if c.Newest().Number > p.Version {
		return nil, fmt.Errorf("%s is newer than this cluster, whose data must have been copied or set back; "+
			"change backup.to, or move the backups in %s away", c.Newest().Name(), c.Location())
	}
	if l.readings == nil {
		l.readings = map[Backup]reading{}
		l.counted = c.Newest().Number
		if l.knownStatus().Broken {
			l.broken = c.Newest().Number
		}
	}
	return c, nil
}

// relist replaces the content of c with a new listing.
func (l *leader) relist(ctx context.Context, c *Catalog) error {
	l.listedAt = time.Now()
	now, _, err := list(ctx, l.dest, c.Dir)
	if err == nil {
		*c = *now
	}
	return err
}

// noteFailureEarly shows an error before the round ends, which may take long.
func (l *leader) noteFailureEarly(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		l.noteFailure(err)
	}
}

// untilNext returns the time until the next backup is due.
func (l *leader) untilNext(c *Catalog) time.Duration {
	if c.Newest().Number <= l.broken {
		return 0
	}
	return timeLeft(l.policy.Every, c.Newest(), l.member.Now())
}

// save makes a backup, and lists c again. It is based on the newest one, if that is possible.
func (l *leader) save(ctx context.Context, c *Catalog) error {
	partBytes, err := l.partBytes(ctx, c)
	if err != nil {
		return err
	}
	// A full backup follows any loss. It costs more than one on what is left, but that may be damaged too.
	chain, _ := l.intactChain(c, c.Newest())
	if c.Newest().Number <= l.broken || !l.policy.mayExtend(chain, l.member.Now()) {
		chain = nil
	}
	saver, err := l.newSaver(ctx, c, chain)
	if err != nil {
		return err
	}
	saver.Progress = func(int, int) { l.auditMeanwhile(ctx, c) }
	l.member.Memory().Charge(partBytes)
	defer l.member.Memory().Release(partBytes)
	defer l.updatePlacement(ctx) // ends the snapshot; otherwise the next round does, or the next leader
	b := Backup{Began: saver.Head.Began.Truncate(time.Second), IsDuringRestore: snapshot.IsRestoring(l.member.Placement())}
	if saver.Head.Base != nil {
		b.Base = c.Newest().Number
	}
	if b.Number, err = l.beginSnapshot(ctx); err != nil {
		return err
	}
	var index *snapshot.Index
	err = l.dest.WriteInParts(ctx, c.path(b), partBytes, func(w io.Writer) (err error) {
		index, err = saver.Save(ctx, l.member, b.Number, w)
		return err
	})
	readsBase := b.Base != 0 && saver.Head.ClusterVersion < upgrade.BucketDigests
	if readsBase && IsUnusable(err) {
		l.noteDamage(c, err)
	}
	if err != nil {
		return err
	}
	l.index = index
	l.indexed = b.Number
	l.log.Info("backup saved", "file", c.path(b), "bytes", index.Bytes, "elapsed", l.member.Now().Sub(saver.Head.Began))
	if err := l.relist(ctx, c); err != nil {
		return err
	}
	_, err = c.Named(b.Name())
	return err
}

// partBytes returns the size of the parts of the next upload, or an error if the member lacks the memory for one.
func (l *leader) partBytes(ctx context.Context, c *Catalog) (int, error) {
	var fileBytes int64
	if l.dest.Bucket != "" { // a directory takes any number of parts
		fileBytes = l.member.DataBytes(ctx)
		if chain, err := c.Chain(c.Newest()); err == nil { // that estimate lacks the members that are slow to answer
			fileBytes = max(fileBytes, chain[0].Bytes)
		}
	}
	return destination.PartBytes(fileBytes, l.member.Memory().Limit())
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
	case chain[len(chain)-1].Number == l.indexed && l.index.PageVersion() >= upgrade.BucketDigests: // before, it needs the files
		return l.index, nil
	}
	in, err := snapshot.OpenIn(catalogDir{ctx, c}, chain[len(chain)-1].Name())
	if err == nil {
		index, err = in.Index()
	}
	if IsUnusable(err) {
		l.noteDamage(c, err)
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
