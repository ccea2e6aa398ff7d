package founding

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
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

// CheckAccess returns an error if a caller's source names a server or credentials that none of the configured
// locations does. Members would sign requests to that server, or read with rights that nobody has meant for this.
func CheckAccess(from membership.Source, configured []string) error {
	accessOf := func(location string) destination.Location {
		l, _ := destination.Parse(location) // an empty one names nothing
		return destination.Location{Endpoint: l.Endpoint, Profile: l.Profile, Credentials: l.Credentials}
	}
	access := accessOf(from.Location)
	if access == (destination.Location{}) || slices.ContainsFunc(configured, func(l string) bool { return accessOf(l) == access }) {
		return nil
	}
	return errors.New(`"endpoint", "profile" and "credentials" must be those of the member's "backup.to"; ` +
		`to use others, put the location into "server.bootstrap_from" of each voter`)
}

func open(ctx context.Context, from membership.Source) (*backup.Snapshot, error) {
	var o backup.OpenOptions
	if from.AsOf != 0 {
		o.AsOf = time.UnixMilli(from.AsOf)
	}
	in, err := backup.Open(ctx, from.Location, o)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = fmt.Errorf("%w; each voter must find the snapshot at that path", err)
	case errors.Is(err, backup.ErrAmbiguous):
		err = fmt.Errorf("%w; name one of these in place of the destination", err)
	}
	return in, err
}
