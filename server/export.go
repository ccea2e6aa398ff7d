package server

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/rows"
	"chainmail/internal/transfer"
)

func actorsExportCmd(c *cli) *cobra.Command {
	cmd := newCommand("export TYPE", cobra.ExactArgs(1), "Write all states of a type, with their logs, as JSON Lines or CSV")
	cmd.ValidArgsFunction = c.complete(typeArg)
	isCSV := cmd.Flags().Bool("csv", false, "write CSV; implied by an output file whose name ends with .csv")
	isUnguarded := cmd.Flags().Bool("no-formula-guard", false, "write CSV for a database: without the ' before text that a spreadsheet would run")
	x := c.addExportFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return x.run(cmd, args[0], func(ctx context.Context, cl *api.Client, to io.Writer) (transfer.Writer, error) {
			format := admin.ExportOptions{CSV: *isCSV || hasCSVName(x.file), NoFormulaGuard: *isUnguarded}
			return rows.ToStates(ctx, to, cl, args[0], format)
		})
	}
	return cmd
}

func kvExportCmd(c *cli) *cobra.Command {
	cmd := newCommand("export", cobra.NoArgs, "Write all keys and values, one JSON object for each line")
	x := c.addExportFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if hasCSVName(x.file) {
			c.say("%s gets JSON Lines; for CSV, run: cluster actors export kv --csv", x.file)
		}
		return x.run(cmd, kinds.KV, func(_ context.Context, _ *api.Client, to io.Writer) (transfer.Writer, error) {
			return rows.ToExport(to), nil
		})
	}
	return cmd
}

// export has the flags of a command that exports a type.
type export struct {
	*cli
	prefix, after, order, file string
}

func (c *cli) addExportFlags(cmd *cobra.Command) *export {
	x := &export{cli: c}
	cmd.Flags().StringVar(&x.prefix, "prefix", "", "only keys with this prefix")
	cmd.Flags().StringVar(&x.order, "order", "key", "the order of the rows: key, or token, which is faster for a large type")
	cmd.Flags().StringVar(&x.after, "after", "", "continue after this `KEY`, the last whole one of an export in the same order")
	cmd.Flags().StringVar(&x.file, "output", stdio, "output file; -: standard output")
	c.addTimeoutFlag(cmd, bulkTimeout)
	return x
}

// run exports a type with the writer that open returns.
func (x *export) run(cmd *cobra.Command, typ string, open func(context.Context, *api.Client, io.Writer) (transfer.Writer, error)) error {
	if x.order != "key" && x.order != "token" {
		return usage("--order is %q; write key or token", x.order)
	}
	if x.file != stdio {
		ctx, done := interruptible(cmd.Context()) // so that the unfinished file is removed
		defer done()
		cmd.SetContext(ctx)
	}
	return x.writeOutput(x.file, func(to io.Writer) error {
		return x.walk(cmd, func(ctx context.Context, cl *api.Client) error {
			out, err := open(ctx, cl, to)
			if err != nil {
				return err
			}
			return x.copyRows(ctx, cl, typ, out)
		})
	})
}

func (x *export) copyRows(ctx context.Context, cl *api.Client, typ string, out transfer.Writer) error {
	first := transfer.FirstQuery(x.prefix, x.after, x.order == "token")
	total, err := transfer.Export(&shownWriter{Writer: out, export: x}, transfer.Rows(ctx, cl, typ, first))
	if err != nil {
		return err
	}
	text := plural.Of(total.Keys, "key", "keys")
	if total.Entries > 0 {
		text += " and " + plural.Of(total.Entries, "entry of a log", "entries of logs")
	}
	x.say("%s", text)
	return nil
}

// shownWriter shows the progress of an export.
type shownWriter struct {
	transfer.Writer
	export *export
	rows   int
}

func (w *shownWriter) Write(row *transfer.Row) error {
	err := w.Writer.Write(row)
	// On a terminal, a full buffer would split characters, whose parts are then escaped.
	if err == nil && w.export.isTerminal && w.export.file == stdio {
		err = w.Flush()
	}
	w.rows++
	w.export.progress("%d rows so far", w.rows)
	return err
}
