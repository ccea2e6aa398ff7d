package server

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/backup"
	"chainmail/internal/disk"
	"chainmail/internal/rows"
	"chainmail/internal/textio"
)

const asOfFlag = "as-of"

// addAsOfFlag adds the flag that asOfTime reads.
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

// asOfTime returns the time of --as-of, or zero without one.
func asOfTime(cmd *cobra.Command) (time.Time, error) {
	if text, _ := cmd.Flags().GetString(asOfFlag); text != "" {
		return parseAsOf(text, time.Now())
	}
	return time.Time{}, nil
}

// openSnapshot opens the snapshot that the argument FILE|DESTINATION and --as-of mean.
func (c *cli) openSnapshot(cmd *cobra.Command, arg string) (s *backup.Snapshot, err error) {
	o := backup.OpenOptions{Progress: func(file, files int) { c.progress("downloading file %d of %d", file, files) }}
	asOf, _ := cmd.Flags().GetString(asOfFlag)
	if o.AsOf, err = asOfTime(cmd); err != nil {
		return nil, err
	}
	switch {
	case arg == stdio && asOf != "":
		return nil, usage(`--as-of chooses among the backups of a destination, but "-" is not a directory`)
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
		c.say("using %s, which contains all writes from before %s", s.Path, s.Backup.Began.Format(time.RFC3339))
	}
	if _, err := textio.ParseDuration(asOf); err == nil {
		c.say("if you repeat the command, name that file in place of the destination, "+
			"because --as-of %s is relative to the current time", asOf)
	}
	return s, nil
}

// explainOpenError adds the exit code and the next step to an error about the snapshot or destination arg.
func explainOpenError(arg string, err error) error {
	const otherTime = "choose another time with --as-of; see: cluster snapshot list DESTINATION"
	_, statErr := os.Stat(arg)
	var hint string
	switch {
	case errors.Is(err, backup.ErrAmbiguous):
		hint = "name one of these in place of the destination; see: cluster snapshot list DESTINATION"
	case errors.Is(err, backup.ErrLocation): // it has its own remedy
	case errors.Is(err, backup.ErrNoBackups):
		hint = "name the destination that the members set in backup.to"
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
	case errors.Is(statErr, fs.ErrNotExist) && arg != stdio && !backup.IsDestination(arg):
		hint = "name a snapshot file, or the destination of scheduled backups"
	case !backup.IsDestination(arg):
		return badSnapshot(err)
	case backup.IsUnusable(err):
		return fail(exitFailed, otherTime, "%w", err)
	default:
		return fail(exitFailed, "run the command again, or see docs/reference/backups.md", "%w", err)
	}
	return fail(exitUsage, hint, "%w", err)
}
