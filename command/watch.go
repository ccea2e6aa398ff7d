package command

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
)

func watchKeyCmd(c *cli) *cobra.Command {
	cmd := newCommand("watch TYPE [KEY]", cobra.RangeArgs(1, 2),
		"Show the state of a key, or of all keys with a prefix, now and after each change")
	cmd.ValidArgsFunction = c.complete(typeArg)
	from := cmd.Flags().String("from", "", "continue after the change with this token, which is the first word of a line")
	prefix := cmd.Flags().String("prefix", "", "watch all keys that begin with this; a line has the token or \"-\", the key and the state")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		many := cmd.Flags().Changed("prefix")
		if many == (len(args) == 2) {
			return usage("name either a key or --prefix; for all keys of the type, give --prefix ''")
		}
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			var events iter.Seq2[api.Watched, error]
			if many {
				events = cl.WatchAll(ctx, args[0], *prefix, *from)
			} else {
				events = cl.Watch(ctx, args[0], args[1], *from)
			}
			for e, err := range events {
				switch {
				case ctx.Err() != nil:
					return nil
				case err != nil:
					return err
				case c.format == formatTable && many:
					_, err = fmt.Fprintf(c.stdout, "%s  %s  %s\n", cmp.Or(e.Token, "-"), oneLine(e.Key), oneLine(string(e.Value)))
				case c.format == formatTable:
					_, err = fmt.Fprintf(c.stdout, "%s  %s\n", e.Token, oneLine(string(e.Value)))
				default:
					err = json.NewEncoder(c.stdout).Encode(e)
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	return cmd
}
