package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"chainmail/admin"
	"chainmail/internal/backup"
	"chainmail/internal/backup/destination"
	"chainmail/internal/disk"
	"chainmail/internal/plural"
	"chainmail/internal/textio"
	"chainmail/server/internal/config"
)

// listedBackup is a row of "snapshot list".
type listedBackup struct {
	Location string    `json:"location"` // of the backups of its cluster
	File     string    `json:"file"`
	Ended    time.Time `json:"ended,omitzero"`
	Bytes    int64     `json:"bytes"`
	Problem  string    `json:"problem,omitempty"` // why it cannot be restored
}

func snapshotListCmd(c *cli) *cobra.Command {
	cmd := newCommand("list DESTINATION", cobra.ExactArgs(1), "Show the scheduled backups in a directory or in s3://BUCKET/PREFIX")
	limit := cmd.Flags().Int("limit", 100, "show only this many of the newest backups of each cluster; 0: all")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return withCatalogs(cmd.Context(), args[0], func(ctx context.Context, catalogs []*backup.Catalog) error {
			var rows []listedBackup
			for _, catalog := range catalogs {
				shown := catalog.Backups
				if older := len(shown) - *limit; *limit > 0 && older > 0 {
					c.say("%s has %s, from %s on; to see all, add --limit 0", catalog.Location(),
						plural.Of(older, "older backup", "older backups"), shown[0].Began.Format(time.RFC3339))
					shown = shown[older:]
				}
				some, err := describeBackups(ctx, catalog, shown)
				if err != nil {
					return err
				}
				rows = append(rows, some...)
			}
			return c.Print(rows, func(w io.Writer) { backupTable(w, rows) })
		})
	}
	return cmd
}

func describeBackups(ctx context.Context, catalog *backup.Catalog, backups []backup.Backup) ([]listedBackup, error) {
	rows := make([]listedBackup, len(backups))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(destination.MaxCalls)
	for i, b := range backups {
		reads.Go(func() error {
			ended, err := catalog.Ended(ctx, b)
			rows[i] = listedBackup{Location: catalog.Location().String(), File: b.Name(), Ended: ended, Bytes: b.Bytes}
			if backup.IsUnusable(err) {
				rows[i].Problem = err.Error()
				return nil
			}
			return err
		})
	}
	return rows, reads.Wait()
}

func backupTable(w io.Writer, rows []listedBackup) {
	for i, b := range rows {
		if i == 0 || b.Location != rows[i-1].Location {
			if i > 0 {
				fmt.Fprintln(w)
			}
			fmt.Fprintf(w, "%s\nENDED\tSIZE\tFILE\n", oneLine(b.Location))
		}
		ended := b.Ended.Add(time.Second - 1).Format(time.RFC3339) // rounded up, so that --as-of takes this backup
		file := b.File
		if b.Problem != "" {
			ended = "unusable"
			file = oneLine(b.Problem) // it begins with the name
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", ended, config.FormatSize(b.Bytes), file)
	}
}

// withCatalogs calls f with the backups of each cluster in a destination. There is at least one.
func withCatalogs(ctx context.Context, text string, f func(context.Context, []*backup.Catalog) error) error {
	location, err := destination.Parse(text)
	if err != nil {
		return usage("the destination is invalid: %v", err)
	}
	dest, err := destination.Open(location, "")
	if err != nil {
		return usage("%v", err)
	}
	defer dest.Close()
	ctx, stop := interruptible(ctx)
	defer stop()
	catalogs, err := backup.Find(ctx, dest)
	switch {
	case err != nil:
		return fail(exitFailed, "see docs/reference/backups.md", "%w", err)
	case len(catalogs) == 0:
		return fail(exitUsage, "name the destination that the members have in backup.to", "%s has no scheduled backups", location)
	}
	return f(ctx, catalogs)
}

// describeLastBackup returns the row of "status" about backups.
func describeLastBackup(b *admin.BackupStatus) string {
	switch {
	case b == nil:
		return "not scheduled; see docs/operate/backup.md"
	case b.Last.IsZero():
		return "none yet, in " + oneLine(b.To)
	}
	return fmt.Sprintf("%s ago, in %s", b.Age.Truncate(time.Second), oneLine(b.To))
}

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
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00"} {
		if t, err := time.Parse(layout, strings.Replace(text, " ", "T", 1)); err == nil {
			return t, nil
		}
	}
	return time.Time{}, usage("--as-of is %q; write a time with its zone, as in 2027-01-05T14:00:00Z or "+
		"2027-01-05T15:00+01:00, or how long ago, as in 2h", text)
}

// chooseSnapshot returns the path for openSnapshot that the argument FILE|DESTINATION means.
func (c *cli) chooseSnapshot(cmd *cobra.Command, arg string) (path string, _ error) {
	asOf, _ := cmd.Flags().GetString(asOfFlag)
	if info, err := os.Stat(arg); !destination.IsURL(arg) && (arg == stdio || err != nil || !info.IsDir()) {
		if asOf != "" {
			return "", usage("--as-of chooses among the backups of a destination, but %s is no directory", arg)
		}
		return arg, c.saveSnapshotInput(arg)
	}
	err := withCatalogs(cmd.Context(), arg, func(ctx context.Context, catalogs []*backup.Catalog) error {
		if len(catalogs) > 1 {
			return severalClusters(catalogs)
		}
		catalog := catalogs[0]
		b, err := chooseBackup(ctx, catalog, asOf)
		if err != nil {
			return err
		}
		file := catalog.Location().Join(b.Name())
		path = file.String()
		c.say("using %s, which has all writes from before %s", path, b.Began.Format(time.RFC3339))
		if file.Bucket == "" {
			return nil
		}
		return c.download(ctx, catalog, b)
	})
	return path, err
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

func chooseBackup(ctx context.Context, catalog *backup.Catalog, asOf string) (b backup.Backup, err error) {
	const hint = "choose another time with --as-of; see: cluster snapshot list DESTINATION"
	found := true
	if asOf == "" {
		b = catalog.Newest()
		_, err = catalog.Ended(ctx, b)
	} else {
		var t time.Time
		if t, err = parseAsOf(asOf, time.Now()); err != nil {
			return b, err
		}
		b, found, err = catalog.AsOf(ctx, t)
	}
	switch {
	case backup.IsUnusable(err):
		return b, fail(exitFailed, hint, "%w", err)
	case err == nil && !found:
		return b, fail(exitUsage, hint, "no backup in %s had ended by then; the oldest began at %s",
			catalog.Location(), catalog.Backups[0].Began.Format(time.RFC3339))
	}
	return b, err
}

// download keeps the chain of b for openSnapshot, because a restore reads it several times.
func (c *cli) download(ctx context.Context, catalog *backup.Catalog, b backup.Backup) error {
	chain, err := catalog.Chain(b)
	for i, b := range chain {
		c.progress("downloading file %d of %d", i+1, len(chain))
		err := c.saved.add(b.Name(), io.NewSectionReader(catalog.File(ctx, b), 0, b.Bytes))
		if errors.Is(err, disk.ErrScratch) {
			return badInput(err)
		} else if err != nil {
			return fail(exitFailed, "run the command again", "%w; nothing was stored", err)
		}
	}
	return err
}
