package founding

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"
	"unicode/utf8"

	"chainmail/coordinator/membership"
	"chainmail/internal/backup"
	"chainmail/internal/backup/destination"
)

// NewSource validates the location of a snapshot, and makes a path absolute. It reads nothing. Without a location,
// the result is zero. The location enters the Raft log, so one with credentials is refused.
func NewSource(location string, asOf time.Time) (from membership.Source, _ error) {
	switch {
	case location == "" && asOf.IsZero():
		return from, nil
	case location == "":
		return from, errors.New("a time is given, but no destination of backups")
	case location == "-":
		return from, errors.New("the members read the snapshot, so it cannot be standard input; name a file")
	case len(location) > membership.MaxSourceBytes/2 || !utf8.ValidString(location):
		return from, fmt.Errorf("it must be at most %d bytes of UTF-8", membership.MaxSourceBytes/2)
	}
	l, err := destination.Parse(location)
	if err == nil && l.Bucket == "" {
		l.Path, err = filepath.Abs(l.Path)
	}
	from.Location = l.String()
	if !asOf.IsZero() {
		from.AsOf = max(asOf.UnixMilli(), 1)
	}
	return from, err
}

func open(ctx context.Context, from membership.Source) (*backup.Snapshot, error) {
	var o backup.OpenOptions
	if from.AsOf != 0 {
		o.AsOf = time.UnixMilli(from.AsOf)
	}
	in, err := backup.Open(ctx, from.Location, o)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = fmt.Errorf("%w; each founder must find the snapshot at that path", err)
	case errors.Is(err, backup.ErrAmbiguous):
		err = fmt.Errorf("%w; name one of these in place of the destination", err)
	}
	return in, err
}
