package server

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
)

func watchKeyCmd(c *cli) *cobra.Command {
	cmd := newCommand("watch TYPE [KEY]", cobra.RangeArgs(1, 2),
		"Follow the current state of a key, or of all keys with a prefix")
	cmd.ValidArgsFunction = c.complete(typeArg)
	prefix := cmd.Flags().String("prefix", "", "follow all keys with this prefix")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		many := cmd.Flags().Changed("prefix")
		if many == (len(args) == 2) {
			return usage("name either a key or --prefix; for all keys of the type, give --prefix ''")
		}
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			line := func(e api.Watched) string { return oneLine(e.Name.String()) + "  " + oneLine(string(e.Value)) }
			if many {
				return printStream(ctx, c, cl.WatchAll(ctx, args[0], *prefix), 0, line)
			}
			return printStream(ctx, c, cl.Watch(ctx, args[0], args[1]), 0, line)
		})
	}
	return cmd
}

// printStream prints a line for each event, until ctx ends. It stops after limit events, unless that is 0.
func printStream[T any](ctx context.Context, c *cli, events iter.Seq2[T, error], limit int, line func(T) string) error {
	for e, err := range events {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
		case c.format == formatTable:
			_, err = fmt.Fprintln(c.stdout, line(e))
		default:
			err = json.NewEncoder(printableJSON{c.stdout}).Encode(e)
		}
		limit--
		if err != nil || limit == 0 {
			return err
		}
	}
	return nil
}
