package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"syscall"
	"time"

	"chainmail/admin"
	"chainmail/internal/snapshot"
)

// auditInterval is how often the leader lists its backups. That shows each file that was deleted or written to.
// Only a read finds damage by the medium; see Policy.Verify.
const auditInterval = 5 * time.Minute

// reading is what the leader has found when it last read a file to its end.
type reading struct {
	at              time.Time
	damage          error // nil if the file is intact
	isDuringRestore bool
}

// audit reads those files of the newest chain that are new, have changed, or were read long ago. Then it reports.
func (l *leader) audit(ctx context.Context, c *Catalog) error {
	hasChanged := map[uint64]bool{}
	for b := range l.readings {
		if listed, _ := c.find(b.Number); listed != b {
			delete(l.readings, b)
			hasChanged[b.Number] = true
		}
	}
	var err error
	if chain, _ := c.Chain(c.Newest()); len(c.Backups) > 0 {
		if l.reads > 0 { // the audit that is waiting for this one reads the others
			chain = slices.DeleteFunc(chain, func(b Backup) bool { return !hasChanged[b.Number] })
		}
		err = l.readChain(ctx, c, chain, time.Now().Add(-l.policy.verifyInterval(l.dest)))
	}
	return cmp.Or(err, l.report(ctx, c))
}

// auditMeanwhile lists c again and audits it, if that is due. A save or a read calls it often, because it may take hours.
func (l *leader) auditMeanwhile(ctx context.Context, c *Catalog) {
	if time.Since(l.listedAt) >= auditInterval && l.relist(ctx, c) == nil {
		l.audit(ctx, c) // a later audit repeats an error
	}
}

// watchedReader calls a function before each read.
type watchedReader struct {
	io.Reader
	before func()
}

func (r watchedReader) Read(p []byte) (int, error) {
	r.before()
	return r.Reader.Read(p)
}

// readChain reads the files that were not read since the given time, up to the first damaged one.
func (l *leader) readChain(ctx context.Context, c *Catalog, chain []Backup, since time.Time) error {
	for _, b := range chain {
		if r := l.readings[b]; r.damage == nil && r.at.Before(since) {
			if err := l.read(ctx, c, b); err != nil {
				return err
			}
		}
		if l.readings[b].damage != nil {
			break
		}
	}
	return nil
}

// read verifies a file, and records the result. It fails if that is unknown, or if a new file is of no use.
func (l *leader) read(ctx context.Context, c *Catalog, b Backup) error {
	l.reads++
	info, err := snapshot.Check(watchedReader{c.File(ctx, b).Stream(), func() { l.auditMeanwhile(ctx, c) }}, b.Bytes)
	l.reads--
	if err == nil && !info.Began.Truncate(time.Second).Equal(b.Began) {
		err = fmt.Errorf("%w: another one has its name", snapshot.ErrDamaged)
	}
	// The listing has succeeded, so the last two are about this file too.
	isLost := IsUnusable(err) || errors.Is(err, syscall.EIO) || errors.Is(err, fs.ErrPermission)
	if err != nil && !isLost {
		return err
	}
	r := reading{at: time.Now(), isDuringRestore: b.IsDuringRestore || info.End.WasRestoring("")}
	if err != nil {
		r.damage = fmt.Errorf("%s: %w", b.Name(), err)
	}
	l.readings[b] = r
	switch {
	case err == nil:
		l.counted = max(l.counted, b.Number)
	case b.Number > l.counted:
		// A restore would choose it, and a store that damages each file would fill up with full backups.
		if l.dest.Delete(ctx, c.path(b)) == nil {
			c.Backups = slices.DeleteFunc(c.Backups, func(x Backup) bool { return x == b })
		}
		return fmt.Errorf("the new backup cannot be read back: %w", r.damage)
	}
	return nil
}

// intactChain returns the chain of b, or what is known to keep b from being restored.
func (l *leader) intactChain(c *Catalog, b Backup) ([]Backup, error) {
	chain, err := c.Chain(b)
	for _, file := range chain {
		if damage := l.readings[file].damage; damage != nil {
			return nil, damage
		}
	}
	return chain, err
}

// lastGood returns the newest backup that counts and has no known damage, and its chain. It is zero if there is none.
func (l *leader) lastGood(c *Catalog) (Backup, []Backup) {
	for _, b := range slices.Backward(c.Backups) {
		if chain, err := l.intactChain(c, b); err == nil && b.Number <= l.counted {
			return b, chain
		}
	}
	return Backup{}, nil
}

// report puts any damage into the status, and the last good backup, unless only this member can read that.
func (l *leader) report(ctx context.Context, c *Catalog) error {
	good, chain := l.lastGood(c)
	if damage := l.findDamage(c, good); damage != nil {
		l.noteDamage(c, damage)
	}
	if good != l.reported && good.Number != 0 {
		if err := l.checkShared(ctx, c, good); err != nil {
			return err
		}
	}
	l.reported = good
	l.update(func(s *admin.BackupStatus) {
		s.To = c.Location().String()
		s.Last = good.Began
		s.Bytes = totalBytes(chain)
		s.Broken = s.Broken && good.Number <= l.broken
	})
	return nil
}

// findDamage returns an error if the newest backup cannot be restored, or if the one in the status is gone.
func (l *leader) findDamage(c *Catalog, good Backup) error {
	if _, err := l.intactChain(c, c.Newest()); err != nil {
		return err
	}
	// The status may be that of an earlier leader, which may have had another destination.
	known := l.knownStatus()
	isListed := slices.ContainsFunc(c.Backups, func(b Backup) bool { return b.Began.Equal(known.Last) })
	if known.To == c.Location().String() && good.Began.Before(known.Last) && !isListed {
		return fmt.Errorf("the backup of %s is missing", known.Last.Format(time.RFC3339))
	}
	return nil
}

// noteDamage ends the newest chain of c, and puts the reason into the status.
func (l *leader) noteDamage(c *Catalog, damage error) {
	l.broken = max(l.broken, c.Newest().Number)
	text, now := statusText(damage), l.member.Now()
	if text != l.knownStatus().Damage {
		l.log.Error("a backup is damaged, so a new chain begins", "error", damage)
	}
	l.update(func(s *admin.BackupStatus) {
		s.Damage = text
		s.DamageFound = now
		s.Broken = true
	})
}

func totalBytes(files []Backup) (n int64) {
	for _, b := range files {
		n += b.Bytes
	}
	return n
}
