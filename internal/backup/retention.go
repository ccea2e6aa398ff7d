package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"chainmail/internal/backup/destination"
	"chainmail/internal/snapshot"
)

// prune deletes the expired backups, after it has read a newer chain to its end. began is when the round began.
func (l *leader) prune(ctx context.Context, c *Catalog, began time.Time) error {
	if expired, err := l.deletable(ctx, c); len(expired) == 0 {
		l.expiredAt = time.Time{}
		return err
	}
	l.expiredAt = cmp.Or(l.expiredAt, began) // while deletes fail, one read suffices
	chain, _ := c.Chain(l.reported)
	if err := l.readChain(ctx, c, chain, l.expiredAt); err != nil {
		return fmt.Errorf("expired backups are kept, because %s cannot be verified: %w", l.reported.Name(), err)
	}
	// That read may have found damage, and a restore may have begun during it.
	if err := l.relist(ctx, c); err != nil {
		return err
	}
	if err := l.report(ctx, c); err != nil {
		return err
	}
	expired, err := l.deletable(ctx, c)
	// The newest go first, so that an interruption leaves no backup without its base.
	for _, b := range slices.Backward(expired) {
		if err := l.dest.Delete(ctx, c.path(b)); err != nil {
			return err
		}
	}
	if len(expired) > 0 {
		l.expiredAt = time.Time{}
		l.log.Info("expired backups deleted", "files", len(expired))
	}
	return err
}

// deletable returns the expired backups that a good one replaces, and that no restore may need.
func (l *leader) deletable(ctx context.Context, c *Catalog) ([]Backup, error) {
	leased, err := l.leasedFiles(ctx, c)
	expired, successor := l.policy.expired(c.Backups)
	r, isRead := l.readings[l.reported]
	// However long a restore stays unfinished, the backup that it needs must remain.
	mayBeNeeded := r.isDuringRestore || snapshot.IsRestoring(l.member.Placement())
	if !isRead || l.reported.Number < successor.Number || mayBeNeeded {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(expired), func(b Backup) bool { return slices.Contains(leased, b) }), err
}

// leasedFiles returns the chains that somebody is reading. It deletes the leases that have not been renewed.
func (l *leader) leasedFiles(ctx context.Context, c *Catalog) (files []Backup, err error) {
	maps.DeleteFunc(l.leases, func(e destination.Entry, _ time.Time) bool { return !slices.Contains(c.leases, e) })
	for _, e := range c.leases {
		l.leases[e] = cmp.Or(l.leases[e], time.Now()) // the clocks of the reader and the store do not matter
		if time.Since(l.leases[e]) > leaseTTL {
			err = cmp.Or(err, l.dest.Delete(ctx, c.Dir+"/"+e.Name))
		} else if b, err := c.Named(leasePattern.FindStringSubmatch(e.Name)[1]); err == nil {
			chain, _ := c.Chain(b)
			files = append(files, chain...)
		}
	}
	return files, err
}
