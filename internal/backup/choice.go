package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/internal/backup/destination"
)

// The errors with which Open refuses to choose a backup.
var (
	ErrLocation  = errors.New("the destination is invalid")
	ErrNoBackups = errors.New("no scheduled backups")
	ErrOneFile   = errors.New("a time chooses among the backups of a destination")
	ErrFuture    = errors.New("in the future")
	ErrTooEarly  = errors.New("no backup had ended by then")
	// ErrClock means that the times of the backups contradict their order.
	ErrClock = errors.New("a clock was wrong")
)

// SeveralClustersError is the error for a destination that needs a choice. No rule can make it: the
// cluster at hand may be a new and empty one, and another may be that of a test.
type SeveralClustersError struct{ Catalogs []*Catalog }

func (e *SeveralClustersError) Error() string {
	var choices []string
	for _, c := range e.Catalogs {
		choices = append(choices, fmt.Sprintf("%s (%s to %s)", c.Location(),
			c.Backups[0].Began.Format(time.RFC3339), c.Newest().Began.Format(time.RFC3339)))
	}
	return fmt.Sprintf("the destination has the backups of %d clusters: %s", len(choices), strings.Join(choices, ", "))
}

// HalfRestoreError is the error for a destination whose newest backup is from during a restore. The repeat of
// that restore would take it, and end its pause with half of the keys.
type HalfRestoreError struct {
	Newest string // as in Snapshot.Path
	Before string // the last backup from before the restore; "" if none is known
}

func (e *HalfRestoreError) Error() string {
	return "a restore was unfinished during the newest backup, which may have half of it"
}

// maxAhead is how far OpenOptions.AsOf may be ahead of this machine's clock and of all backups.
const maxAhead = time.Minute

// choose returns the backup with the given file name, or else that as of t, or else the newest. It never
// passes over one that is unusable, because the user would lose writes unawares.
func choose(ctx context.Context, dest *destination.Destination, name string, t time.Time) (c *Catalog, b Backup, _ error) {
	catalogs, err := Find(ctx, dest)
	if err != nil {
		return nil, b, err
	}
	if len(catalogs) > 1 {
		return nil, b, &SeveralClustersError{catalogs}
	}
	c = catalogs[0]
	switch {
	case name != "":
		b, err = c.Named(name)
	case !t.IsZero():
		b, err = c.AsOf(ctx, t)
	default:
		b = c.Newest()
		err = c.checkNewest(ctx)
	}
	return c, b, err
}

// checkNewest returns an error if the newest backup is unusable, or from during a restore.
func (c *Catalog) checkNewest(ctx context.Context) error {
	end, err := c.Trailer(ctx, c.Newest())
	if err != nil || !c.Newest().IsDuringRestore && !end.WasRestoring("") {
		return err
	}
	half := &HalfRestoreError{Newest: c.Location().Join(c.Newest().Name()).String()}
	for _, b := range slices.Backward(c.Backups) {
		if b.IsDuringRestore {
			continue
		}
		if end, err = c.Trailer(ctx, b); err != nil {
			break
		}
		if !end.WasRestoring("") {
			half.Before = c.Location().Join(b.Name()).String()
			break
		}
	}
	return half
}

// AsOf returns the newest backup that has no write from after t. Those are the ones that had ended by then.
// It fails with ErrClock if an earlier backup may have such a write.
func (c *Catalog) AsOf(ctx context.Context, t time.Time) (Backup, error) {
	// After a wrong zone or day, the newest backup would be taken, which has the mistake.
	if time.Until(t) > maxAhead && t.Sub(c.Newest().Began) > maxAhead {
		return Backup{}, fmt.Errorf("the time is %s %w", time.Until(t).Round(time.Minute), ErrFuture)
	}
	isLate := func(b Backup) bool { return b.Began.After(t) }
	for i, b := range slices.Backward(c.Backups) {
		if isLate(b) {
			continue
		}
		end, err := c.Trailer(ctx, b)
		if err == nil && end.Ended.After(t) {
			continue
		}
		// The names cannot tell which of the two times is wrong.
		if late := slices.IndexFunc(c.Backups[:i], isLate); err == nil && late >= 0 {
			err = fmt.Errorf("%w: %s was made after %s", ErrClock, b.Name(), c.Backups[late].Name())
		}
		return b, err
	}
	return Backup{}, fmt.Errorf("%w; the oldest began at %s, in %s", ErrTooEarly, c.Backups[0].Began.Format(time.RFC3339), c.Location())
}
