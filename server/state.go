package server

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/internal/plural"
)

func actorsGetCmd(c *cli) *cobra.Command {
	cmd := newCommand("get TYPE KEY", cobra.ExactArgs(2), "Show the state of a key, with the entries of its containers")
	cmd.ValidArgsFunction = c.complete(typeArg)
	field := cmd.Flags().String("field", "", "only this field")
	after := cmd.Flags().String("after", "", "with --field: the cursor that the previous page has printed")
	limit := cmd.Flags().Int("limit", 100, "maximum number of entries of each container, up to 1000")
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		if *limit < 1 {
			return usage("--limit is %d; it must be 1 to 1000", *limit)
		}
		q := url.Values{"field": {*field}, "after": {*after}, "limit": {strconv.Itoa(*limit)}}
		state, err := api.GetState.At(args...).Query(q).Call(ctx, cl, nil)
		if err := c.printResult(state, err, func(w io.Writer) { printState(w, state) }); err != nil {
			return err
		}
		if state.Warning != "" {
			c.say("Warning: %s", state.Warning)
		}
		for _, f := range state.Fields {
			if f.Next != "" {
				c.say("%s has more entries; for the next page, use: --field %s --after=%s", f.Name, shellQuote(f.Name), f.Next)
			}
		}
		return nil
	})
	return cmd
}

func printState(w io.Writer, state api.State) {
	fmt.Fprintln(w, "FIELD\tVALUE")
	for _, f := range state.Fields {
		switch {
		case f.Container == "" || f.Error != "":
			fmt.Fprintf(w, "%s\t%s\n", f.Name, decodedText(f.Decoded))
		case f.Container == "blob":
			fmt.Fprintf(w, "%s\tblob of %s, in base64 by offset\n", f.Name, plural.Of(int(f.Len), "byte", "bytes"))
		default:
			fmt.Fprintf(w, "%s\t%s of %s\n", f.Name, f.Container, plural.Of(int(f.Len), "entry", "entries"))
		}
		for _, e := range f.Entries {
			fmt.Fprintf(w, "  [%s]\t%s\n", oneLine(e.Name.String()), decodedText(e.Decoded))
		}
	}
}

func decodedText(d api.Decoded) string {
	if d.Error != "" {
		return "cannot be decoded: " + oneLine(d.Error)
	}
	return oneLine(string(d.Value))
}

func actorsDeleteCmd(c *cli) *cobra.Command {
	cmd := newCommand("delete TYPE KEY", cobra.ExactArgs(2), "Delete a key, with its reminders, index entries and unique values")
	cmd.ValidArgsFunction = c.complete(typeArg)
	c.addYesFlag(cmd)
	cmd.RunE = c.withClient(func(ctx context.Context, cl *api.Client, args []string) error {
		key := oneLine(args[0] + "/" + args[1])
		if err := c.confirm("Deletes "+key+" permanently", "delete"); err != nil {
			return err
		}
		ctx, done := c.afterConfirm(ctx)
		defer done()
		if _, err := api.DeleteState.At(args...).Call(ctx, cl, nil); err != nil {
			return err
		}
		c.say("deleted %s", key)
		return nil
	})
	return cmd
}
