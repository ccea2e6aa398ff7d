package server

import (
	"context"
	"errors"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/backup"
	"chainmail/internal/backup/destination"
	"chainmail/internal/disk"
	"chainmail/internal/rows"
	"chainmail/internal/textio"
)

const asOfFlag = "as-of"

// addAsOfFlag adds the flag that openSnapshotArg reads.
func addAsOfFlag(cmd *cobra.Command) {
	cmd.Flags().String(asOfFlag, "", "take the newest backup of the destination that had ended by this `TIME`, "+
		"as in 2027-01-05T14:00:00Z, or this long ago, as in 2h; default: the newest")
}

// parseAsOf parses a time with a zone, or a duration before now. It guesses no zone, because an error
// of some hours would restore the very mistake that is to be undone.
func parseAsOf(text string, now time.Time) (time.Time, error) {
	if ago, err := textio.ParseDuration(text); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	if t, ok := rows.ParseInstant(text); ok {
		return t, nil
	}
	return time.Time{}, usage("--as-of is %q; write a time with its zone, as in 2027-01-05T14:00:00Z or "+
		"2027-01-05T15:00+01:00, or how long ago, as in 2h", text)
}

// openSnapshotArg opens the snapshot that the argument FILE|DESTINATION and --as-of mean.
func (c *cli) openSnapshotArg(cmd *cobra.Command, arg string) (s *backup.Snapshot, err error) {
	o := backup.OpenOptions{Progress: func(file, files int) { c.progress("downloading file %d of %d", file, files) }}
	asOf, _ := cmd.Flags().GetString(asOfFlag)
	if asOf != "" {
		if o.AsOf, err = parseAsOf(asOf, time.Now()); err != nil {
			return nil, err
		}
	}
	switch {
	case arg == stdio && asOf != "":
		return nil, usage("--as-of chooses among the backups of a destination, but - is no directory")
	case arg == stdio:
		s, err = backup.Read(c.stdin.Reader)
	default:
		ctx, stop := interruptible(cmd.Context())
		defer stop()
		s, err = backup.Open(ctx, arg, o)
	}
	if err != nil {
		return nil, explainOpenError(arg, err)
	}
	if s.Backup.Number != 0 {
		c.say("using %s, which has all writes from before %s", s.Path, s.Backup.Began.Format(time.RFC3339))
	}
	if _, err := textio.ParseDuration(asOf); err == nil {
		c.say("if you repeat the command, name that file in place of the destination, because --as-of %s moves on", asOf)
	}
	return s, nil
}

// explainOpenError adds the exit code and the next step to an error about the snapshot or destination arg.
func explainOpenError(arg string, err error) error {
	const otherTime = "choose another time with --as-of; see: cluster snapshot list DESTINATION"
	_, hasSeveral := errors.AsType[*backup.SeveralClustersError](err)
	half, isHalf := errors.AsType[*backup.HalfRestoreError](err)
	var hint string
	switch {
	case hasSeveral:
		hint = "name one of them as the destination; cluster status shows that of a running cluster"
	case isHalf:
		hint = "name a file in place of the destination; the newest is " + half.Newest
		if half.Before != "" {
			hint += ", and the last from before the restore is " + half.Before
		}
	case errors.Is(err, backup.ErrLocation): // it has its own remedy
	case errors.Is(err, backup.ErrNoBackups):
		hint = "name the destination that the members have in backup.to"
	case errors.Is(err, backup.ErrOneFile):
		hint = "leave out --as-of, or name the destination"
	case errors.Is(err, backup.ErrFuture):
		hint = "check the date and the zone of --as-of, or leave it out for the newest backup"
	case errors.Is(err, backup.ErrTooEarly):
		hint = otherTime
	case errors.Is(err, backup.ErrClock):
		hint = "name a file in place of the destination, without --as-of; see: cluster snapshot list DESTINATION"
	case errors.Is(err, disk.ErrScratch):
		return badInput(err)
	case !backup.IsDestination(arg):
		return badSnapshot(err)
	case backup.IsUnusable(err):
		return fail(exitFailed, otherTime, "%w", err)
	default:
		return fail(exitFailed, "run the command again, or see docs/reference/backups.md", "%w", err)
	}
	return fail(exitUsage, hint, "%w", err)
}

// Replaced by openSnapshotArg: the rest of this file.

// chooseSnapshot returns the path for openSnapshot that the argument FILE|DESTINATION means.
func (c *cli) chooseSnapshot(cmd *cobra.Command, arg string) (file string, _ error) {
	asOf, _ := cmd.Flags().GetString(asOfFlag)
	if info, err := os.Stat(arg); !destination.IsURL(arg) && (arg == stdio || err != nil || !info.IsDir()) {
		if asOf != "" {
			return "", usage("--as-of chooses among the backups of a destination, but %s is no directory", arg)
		}
		c.warnOfHalfRestore(filepath.Base(arg))
		return arg, c.saveSnapshotInput(arg)
	}
	location, err := parseDestination(arg)
	if err != nil {
		return "", err
	}
	dir, name := path.Split(location.Path)
	_, isFile := backup.ParseName(name)
	if isFile && asOf != "" {
		return "", usage("--as-of chooses among the backups of a destination, but %s is one of them", location)
	} else if isFile {
		location.Path = strings.TrimSuffix(dir, "/")
	}
	err = withCatalogs(cmd.Context(), location, func(ctx context.Context, catalogs []*backup.Catalog) (err error) {
		if len(catalogs) > 1 {
			return explainOpenError(arg, &backup.SeveralClustersError{Catalogs: catalogs})
		}
		catalog := catalogs[0]
		var b backup.Backup
		switch {
		case isFile:
			b, err = catalog.Named(name)
		case asOf != "":
			b, err = backupAsOf(ctx, catalog, asOf)
		default:
			b, err = newestBackup(catalog)
		}
		if err == nil {
			_, err = catalog.Trailer(ctx, b) // before a long download
		}
		if backup.IsUnusable(err) {
			return fail(exitFailed, otherTimeHint, "%w", err)
		} else if err != nil {
			return err
		}
		file = catalog.Location().Join(b.Name()).String()
		c.say("using %s, which has all writes from before %s", file, b.Began.Format(time.RFC3339))
		if _, err := textio.ParseDuration(asOf); err == nil {
			c.say("if you repeat the command, name that file in place of the destination, because --as-of %s moves on", asOf)
		}
		c.warnOfHalfRestore(b.Name())
		if location.Bucket == "" {
			return nil
		}
		return c.download(ctx, catalog, b)
	})
	return file, err
}

func (c *cli) warnOfHalfRestore(name string) {
	if b, ok := backup.ParseName(name); ok && b.IsDuringRestore {
		c.say("a restore was unfinished during this backup; take the keys of that restore from an earlier one")
	}
}

const otherTimeHint = "choose another time with --as-of; see: cluster snapshot list DESTINATION"

// newestBackup refuses one from during a restore. The repeat of that restore would take it, and end its
// pause with half of the keys.
func newestBackup(catalog *backup.Catalog) (backup.Backup, error) {
	newest := catalog.Newest()
	if !newest.IsDuringRestore {
		return newest, nil
	}
	hint := "name a file in place of the destination; the newest is " + catalog.Location().Join(newest.Name()).String()
	for _, b := range slices.Backward(catalog.Backups) {
		if !b.IsDuringRestore {
			hint += ", and the last from before the restore is " + catalog.Location().Join(b.Name()).String()
			break
		}
	}
	return newest, fail(exitUsage, hint, "a restore was unfinished during the newest backup, which may have half of it")
}

func backupAsOf(ctx context.Context, catalog *backup.Catalog, asOf string) (b backup.Backup, _ error) {
	t, err := parseAsOf(asOf, time.Now())
	if err != nil {
		return b, err
	}
	if b, err = catalog.AsOf(ctx, t); err != nil {
		return b, explainOpenError(catalog.Location().String(), err)
	}
	return b, nil
}

// download keeps the chain of b for openSnapshot, because a restore reads it several times.
func (c *cli) download(ctx context.Context, catalog *backup.Catalog, b backup.Backup) error {
	chain, err := catalog.Chain(b)
	for i, b := range chain {
		c.progress("downloading file %d of %d", i+1, len(chain))
		err := c.saved.add(b.Name(), catalog.File(ctx, b).Stream())
		if errors.Is(err, disk.ErrScratch) {
			return badInput(err)
		} else if err != nil {
			return fail(exitFailed, "run the command again", "%w; nothing was stored", err)
		}
	}
	return err
}
