package server

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"chainmail/admin"
	"chainmail/internal/backup"
	"chainmail/internal/backup/destination"
	"chainmail/internal/plural"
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
		location, err := destination.Parse(args[0])
		if err != nil {
			return usage("the destination is invalid: %v", err)
		}
		dest, err := destination.Open(location, "")
		if err != nil {
			return usage("%v", err)
		}
		defer dest.Close()
		ctx, stop := interruptible(cmd.Context())
		defer stop()
		catalogs, err := backup.Find(ctx, dest)
		if err != nil {
			return explainOpenError(location.String(), err)
		}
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
	}
	return cmd
}

func describeBackups(ctx context.Context, catalog *backup.Catalog, backups []backup.Backup) ([]listedBackup, error) {
	rows := make([]listedBackup, len(backups))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(destination.MaxCalls)
	for i, b := range backups {
		reads.Go(func() error {
			end, err := catalog.Trailer(ctx, b)
			rows[i] = listedBackup{Location: catalog.Location().String(), File: b.Name(), Ended: end.Ended, Bytes: b.Bytes}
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

// describeLastBackup returns the row of "status" about backups.
func describeLastBackup(b *admin.BackupStatus) string {
	switch {
	case b == nil:
		return "not scheduled; see docs/operate/backup.md"
	case b.Last.IsZero():
		return "none, in " + oneLine(b.To)
	}
	return fmt.Sprintf("%s ago, in %s", b.Age.Truncate(time.Second), oneLine(b.To))
}
