package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/internal/backup/destination"
	"chainmail/internal/errorx"
)

// The errors with which Open refuses to choose a backup.
var (
	ErrLocation  = errors.New("the destination is invalid")
	ErrNoBackups = errors.New("no scheduled backups")
	ErrOneFile   = errors.New("a time can only select among the backups of a destination")
	ErrFuture    = errors.New("in the future")
	ErrTooEarly  = errors.New("no backup had ended by then")
	// ErrClock means that the times of the backups contradict their order.
	ErrClock = errors.New("a clock was wrong")
	// ErrAmbiguous means that no rule can choose. The text of the error names the candidates.
	ErrAmbiguous = errors.New("the caller must choose a backup")
)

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
		return nil, b, severalClustersError(catalogs)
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

// severalClustersError leaves the choice to the caller. The cluster at hand may be a new and empty one, and another
// may be that of a test.
func severalClustersError(catalogs []*Catalog) error {
	var choices []string
	for _, c := range catalogs {
		choices = append(choices, fmt.Sprintf("%s (%s to %s)", c.Location(),
			c.Backups[0].Began.Format(time.RFC3339), c.Newest().Began.Format(time.RFC3339)))
	}
	return errorx.Errorf(ErrAmbiguous,
		"the destination contains the backups of %d clusters, so name the directory of one: %s",
		len(choices), strings.Join(choices, ", "))
}

// checkNewest returns an error if the newest backup is unusable, or from during a restore. The repeat of that
// restore would take it, and end its pause with half of the keys.
func (c *Catalog) checkNewest(ctx context.Context) error {
	end, err := c.Trailer(ctx, c.Newest())
	if err != nil || !c.Newest().IsDuringRestore && !end.WasRestoring("") {
		return err
	}
	choices := fmt.Sprint("the newest is ", c.Location().Join(c.Newest().Name()))
	for _, b := range slices.Backward(c.Backups) {
		if b.IsDuringRestore {
			continue
		}
		if end, err = c.Trailer(ctx, b); err != nil {
			break
		}
		if !end.WasRestoring("") {
			choices += fmt.Sprint(", and the last from before the restore is ", c.Location().Join(b.Name()))
			break
		}
	}
	return errorx.Errorf(ErrAmbiguous,
		"the newest backup may contain part of an unfinished restore, so name a file: %s", choices)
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
