package server

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/api"
	"chainmail/internal/plural"
)

func indexCmd(c *cli) *cobra.Command {
	return newGroup("index", "Find keys by a secondary index, and see how far it is built",
		indexStatusCmd(c), indexFindCmd(c), indexDropCmd(c))
}

func indexStatusCmd(c *cli) *cobra.Command {
	cmd := newCommand("status", cobra.NoArgs, "List the indexes, and how many copies of keys they cover")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, _ []string) error {
		all, err := api.ListIndexes.Call(ctx, cl, nil)
		return c.printResult(all, err, func(w io.Writer) {
			fmt.Fprintln(w, "TYPE\tINDEX\tUNIQUE\tCOPIES\tLEFT\tSTATE")
			for _, x := range all {
				fmt.Fprintf(w, "%s\t%s\t%t\t%d\t%d\t%s\n", x.Type, x.Index, x.Unique, x.Indexed, x.Unindexed, indexState(x))
			}
		})
	})
	return cmd
}

func indexState(x admin.IndexStatus) (text string) {
	text = "ready"
	switch {
	case len(x.MissingOn) > 0:
		text = "waits for the upgrade of " + strings.Join(x.MissingOn, ", ")
	case x.Unindexed > 0:
		text = fmt.Sprintf("building, %d %%", 100*x.Indexed/(x.Indexed+x.Unindexed))
	}
	if len(x.Excluded) > 0 {
		text += "; no keys run on " + strings.Join(x.Excluded, ", ") +
			", whose program lacks it or computes different values"
	}
	if x.Failed > 0 {
		text += "; " + plural.Of(x.Failed, "copy has", "copies have") + " failed"
	}
	if x.Problem != "" {
		text += "; " + oneLine(x.Problem)
	}
	if len(x.Silent) > 0 {
		text += "; not counted, because they do not answer or their disks are full: " + strings.Join(x.Silent, ", ")
	}
	return text
}

func indexFindCmd(c *cli) *cobra.Command {
	cmd := newCommand("find TYPE INDEX [VALUE]", cobra.RangeArgs(2, 3), "List the keys with a value, or with one in a range")
	cmd.ValidArgsFunction = c.complete(typeArg)
	cmd.Flags().String("from", "", "without VALUE: the lowest value")
	cmd.Flags().String("to", "", "without VALUE: the highest value")
	backward := cmd.Flags().Bool("backward", false, "begin with the highest value")
	count := cmd.Flags().Bool("count", false, "print only the number of hits")
	limit := cmd.Flags().Int("limit", 100, "maximum number of hits; 0: all")
	cmd.RunE = c.withWalk(func(ctx context.Context, cl *api.Client, args []string) error {
		q := url.Values{"value": args[2:], "backward": {fmt.Sprint(*backward)}}
		for _, name := range []string{"from", "to"} {
			// An empty value is a valid bound, so only Changed tells whether the flag was given.
			if f := cmd.Flags().Lookup(name); f.Changed {
				q.Set(name, f.Value.String())
			}
		}
		// The member could count the hits, but only within the timeout of one request.
		hits, found := []api.Hit{}, 0
		for {
			q.Set("limit", "1000")
			if *limit > 0 && !*count {
				q.Set("limit", fmt.Sprint(*limit-len(hits)))
			}
			page, err := api.Find.At(args[0], args[1]).Query(q).Call(ctx, cl, nil)
			if err != nil {
				return err
			}
			found += len(page.Hits)
			c.progress("%d hits so far", found)
			if !*count {
				hits = append(hits, page.Hits...)
			}
			if page.Next == "" {
				break
			} else if *limit > 0 && len(hits) == *limit {
				defer c.say("there are more hits than these %d; to see all, use --limit 0", *limit)
				break
			}
			q.Set("after", page.Next)
		}
		if *count {
			return c.Print(found, func(w io.Writer) { fmt.Fprintln(w, found) })
		}
		return c.Print(hits, func(w io.Writer) {
			fmt.Fprintln(w, "VALUE\tKEY\tSTATE")
			for _, x := range hits {
				state := truncate(oneLine(decodedText(api.Decoded{Value: x.Value, Error: x.Error})), maxCellWidth)
				fmt.Fprintf(w, "%s\t%s\t%s\n", oneLine(string(x.Indexed)), oneLine(x.Name.String()), state)
			}
		})
	})
	return cmd
}

func indexDropCmd(c *cli) *cobra.Command {
	cmd := newCommand("drop TYPE INDEX", cobra.ExactArgs(2), "Stop enforcing an index that some members lack")
	cmd.Long = "Stop enforcing an index, so that members whose program lacks it can own keys of its type.\n" +
		"A rollout does this by itself. It is needed if the last members with a unique index have crashed."
	cmd.ValidArgsFunction = c.complete(typeArg)
	c.addYesFlag(cmd)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		typ, index := args[0], args[1]
		if err := c.confirm("Ends the index "+index+" of type "+typ+", so that keys may share its values", index); err != nil {
			return err
		}
		ctx, done := c.afterConfirm(ctx)
		defer done()
		q := url.Values{"type": {typ}, "index": {index}}
		answer, err := api.DropIndex.Query(q).Call(ctx, cl, nil)
		return c.printResult(answer, err, func(w io.Writer) {
			fmt.Fprintf(w, "index %s of type %s is not enforced\n", index, typ)
		})
	})
	return cmd
}
