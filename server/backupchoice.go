package server

import (
	"context"
	"errors"
	"fmt"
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

// addAsOfFlag adds the flag that chooseSnapshot reads.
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
			return severalClusters(catalogs)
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
			_, err = catalog.Ended(ctx, b) // before a long download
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

// severalClusters returns the error for a destination that needs a choice. No rule can make it: the
// cluster at hand may be a new and empty one, and another may be that of a test.
func severalClusters(catalogs []*backup.Catalog) error {
	var choices []string
	for _, c := range catalogs {
		choices = append(choices, fmt.Sprintf("%s (%s to %s)", c.Location(),
			c.Backups[0].Began.Format(time.RFC3339), c.Newest().Began.Format(time.RFC3339)))
	}
	return fail(exitUsage, "name one of them as the destination; cluster status shows that of a running cluster",
		"the destination has the backups of %d clusters: %s", len(catalogs), strings.Join(choices, ", "))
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

// maxAhead is how far --as-of may be ahead of this machine's clock and of all backups.
const maxAhead = time.Minute

func backupAsOf(ctx context.Context, catalog *backup.Catalog, asOf string) (b backup.Backup, _ error) {
	t, err := parseAsOf(asOf, time.Now())
	if err != nil {
		return b, err
	}
	// After a wrong zone or day, the newest backup would be taken, which has the mistake.
	if time.Until(t) > maxAhead && t.Sub(catalog.Newest().Began) > maxAhead {
		return b, usage("--as-of is %s in the future; check its date and zone, or leave it out for the newest backup",
			time.Until(t).Round(time.Minute))
	}
	b, found, err := catalog.AsOf(ctx, t)
	switch {
	case errors.Is(err, backup.ErrClock):
		return b, fail(exitUsage, "name a file in place of the destination, without --as-of; see: cluster snapshot list DESTINATION", "%w", err)
	case err == nil && !found:
		return b, fail(exitUsage, otherTimeHint, "no backup in %s had ended by then; the oldest began at %s",
			catalog.Location(), catalog.Backups[0].Began.Format(time.RFC3339))
	}
	return b, err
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
