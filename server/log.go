package server

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/actors/calls"
	"chainmail/internal/api"
)

func actorsLogCmd(c *cli) *cobra.Command {
	cmd := newCommand("log TYPE KEY", cobra.ExactArgs(2), "Print the entries of a key's log, or follow it")
	cmd.ValidArgsFunction = c.complete(typeArg)
	flags := cmd.Flags()
	flags.String("field", "", "the log, if the type has several")
	flags.String("after", "", "begin after the entry with this cursor")
	flags.Uint64("last", 0, "begin this many entries before the end, instead of at the oldest")
	flags.Bool("backward", false, "print the latest entry first")
	flags.String("before", "", "print the entries before the one with this cursor, the latest first")
	follows := flags.Bool("follow", false, "then wait for new entries")
	limit := flags.Int("limit", 0, "stop after this many entries; 0: all")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		query := url.Values{}
		for _, name := range []string{"field", "after", "last", "backward", "before"} {
			if flags.Changed(name) {
				query.Set(name, flags.Lookup(name).Value.String())
			}
		}
		isBackward := query.Get("backward") == "true" || query.Has("before")
		switch {
		case isBackward && (*follows || query.Has("after") || query.Has("last")):
			return usage("--follow, --after and --last cannot be combined with --backward or --before")
		case *follows:
			query.Del("backward")
			return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
				return printLog(ctx, c, cl.FollowLog(ctx, args[0], args[1], query), *limit)
			})
		}
		query.Set("limit", strconv.Itoa(cmp.Or(*limit, calls.MaxListItems)))
		return c.walk(cmd, func(ctx context.Context, cl *api.Client) error {
			// The end of ctx is a timeout, which must not look like the end of the log.
			return printLog(context.WithoutCancel(ctx), c, cl.ReadLog(ctx, args[0], args[1], query), *limit)
		})
	}
	return cmd
}

// printLog prints entries. A line of text has no cursor, so the last one goes to stderr.
func printLog(ctx context.Context, c *cli, entries iter.Seq2[api.LogEntry, error], limit int) error {
	last := ""
	defer func() {
		if last != "" {
			c.say("the last entry has the cursor %s, for --after or --before", last)
		}
	}()
	return printStream(ctx, c, entries, limit, func(e api.LogEntry) string {
		last = e.Cursor
		content := dash(oneLine(e.String())) + "  " + decodedText(api.Decoded{Value: e.Value, Error: e.Error})
		if e.Redacted {
			content = "(redacted)"
		}
		return fmt.Sprintf("%d  %s  %s", e.Offset, e.Time.Format(time.RFC3339), content)
	})
}
