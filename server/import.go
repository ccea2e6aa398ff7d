package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/admin"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/schema"
	"chainmail/internal/api"
	"chainmail/internal/disk"
	"chainmail/internal/plural"
	"chainmail/internal/rows"
	"chainmail/internal/transfer"
	"chainmail/rpc"
)

// afterProxyHint returns the advice to repeat a command that has failed with err. If a proxy would refuse
// it again, the remedy for that comes first.
func afterProxyHint(err error, repeat string) string {
	if p, ok := errors.AsType[*api.Problem](err); ok && api.IsFromProxy(err) && !p.UnknownOutcome {
		return p.Hint + "; then " + repeat
	}
	return repeat
}

// imported is the output of an import: its counts, and the time taken.
type imported struct {
	Imported int     `json:"imported"`
	Entries  int     `json:"entries,omitempty"`
	Kept     int     `json:"kept,omitempty"`
	Expired  int     `json:"expired,omitempty"`
	Seconds  float64 `json:"seconds"`
}

func actorsImportCmd(c *cli) *cobra.Command {
	cmd := newCommand("import TYPE FILE", cobra.ExactArgs(2), "Store the states in a file of JSON Lines or CSV")
	cmd.ValidArgsFunction = c.complete(typeArg)
	f := addFormatFlags(cmd, `the column or field with the keys, or the number of that column; an export needs none`)
	cmd.Flags().BoolVar(&f.IsCSV, "csv", false, "the file is CSV; implied by a name that ends with .csv, and by --key unless it contains JSON")
	cmd.Flags().StringVar(&f.Decimal, "decimal", "", "the decimal `MARK` of numbers, point or comma; default: each column must show it")
	overwrite := cmd.Flags().Bool("overwrite", false, "also replace the keys that exist")
	dryRun := cmd.Flags().Bool("dry-run", false, "only check the file")
	c.addTimeoutFlag(cmd, transfer.BatchTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		x := transfer.Import{Type: args[0], Keep: !*overwrite, DryRun: *dryRun}
		f.IsCSV = f.IsCSV || hasCSVName(args[1])
		var columns []schema.Column
		err := c.walk(cmd, func(ctx context.Context, cl *api.Client) (err error) {
			columns, err = cl.Columns(ctx, x.Type)
			return err
		})
		if err != nil {
			return err
		}
		return c.importFile(cmd.Context(), x, args[1], *f, func(in rows.Input) (*transfer.Spool, error) { return in.States(columns) })
	}
	return cmd
}

func kvImportCmd(c *cli) *cobra.Command {
	cmd := newCommand("import FILE", cobra.ExactArgs(1),
		"Store what kv export has written; or, with --key, each row of CSV or JSON Lines as a JSON object")
	f := addFormatFlags(cmd, "the column or field with the keys, or the number of that column")
	c.addTimeoutFlag(cmd, transfer.BatchTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.importFile(cmd.Context(), transfer.Import{Type: kinds.KV}, args[0], *f, rows.Input.Values)
	}
	return cmd
}

// addFormatFlags adds the flags by which a user states what a file is.
func addFormatFlags(cmd *cobra.Command, keyUsage string) *rows.Format {
	f, flags := new(rows.Format), cmd.Flags()
	flags.StringVar(&f.Key, "key", "", keyUsage)
	flags.StringVar(&f.Encoding, "encoding", "", "the `NAME` of the file's encoding, such as windows-1252; default: UTF-8")
	flags.StringSliceVar(&f.Header, "header", nil, "the `NAMES` of the columns of a CSV file without a header, as in id,name")
	flags.StringSliceVar(&f.Columns, "columns", nil, "read only the key and the columns with these `NAMES`, as in name,price")
	flags.StringArrayVar(&f.Null, "null", nil, "the `TEXT` that stands for no value, such as NULL; may be repeated")
	flags.StringVar(&f.Separator, "separator", "", "the `MARK` between the cells of CSV: a comma, a semicolon, | or tab; default: it is found")
	return f
}

func hasCSVName(path string) bool { return strings.EqualFold(filepath.Ext(path), ".csv") }

// importFile reads the whole file at path, and then runs x.
func (c *cli) importFile(ctx context.Context, x transfer.Import, path string, f rows.Format,
	read func(rows.Input) (*transfer.Spool, error),
) error {
	began := time.Now()
	in, name, err := c.openInput(path)
	if err != nil {
		return err
	}
	defer in.Close()
	spool, err := read(rows.Input{Reader: in, Name: name, Format: f,
		Note:     func(text string) { c.say("%s: %s", name, text) },
		Progress: func(n int) { c.progress("%d rows read so far", n) }})
	if err != nil {
		return c.badRows(err)
	}
	defer spool.Close()
	x.Name = name
	x.Timeout = c.timeout
	x.Checked = func(n int) { c.progress("%d rows checked so far", n) }
	x.Stored = func(n int) { c.progress("%d rows so far", n) }
	return c.askUntilSignal(ctx, func(ctx context.Context, cl *api.Client) error {
		cl.IsBulk = true
		x.Cluster = cl
		if x.Type == kinds.KV && !x.Keep && !x.DryRun {
			x.Cluster = uncheckedValues{cl}
		}
		total, err := x.Run(ctx, spool)
		switch {
		case err != nil:
			return c.importError(err)
		case x.DryRun:
			c.say("%s contains no errors; nothing was stored", name)
			return nil
		}
		return c.printImported(total, time.Since(began))
	})
}

// uncheckedValues takes a refused dry run for a passed one. During an upgrade, the member may know no dry run. It has
// always taken values of kv without one.
type uncheckedValues struct{ *api.Client }

func (c uncheckedValues) ImportBatch(ctx context.Context, typ string, batch []json.RawMessage, o transfer.ImportOptions,
) (transfer.Imported, error) {
	out, err := c.Client.ImportBatch(ctx, typ, batch, o)
	if p, ok := errors.AsType[*api.Problem](err); ok && o.DryRun && p.Code == "bad-request" && !api.IsFromProxy(err) {
		return out, nil
	}
	return out, err
}

// importError returns the command's error for that of transfer.Import.Run.
func (c *cli) importError(err error) error {
	switch {
	case errors.As(err, new(*transfer.StoreError)):
		hint := afterProxyHint(err, "run the same import again: it writes the same values")
		if errors.Is(err, rpc.ErrRejected) {
			hint = "remove that cause; then " + hint
		}
		return fail(exitFailed, hint, "%w", err)
	case errors.As(err, new(transfer.Faults)) || errors.Is(err, disk.ErrScratch):
		return c.badRows(err)
	}
	return fmt.Errorf("%w; nothing was stored", err)
}

// badRows is like badInput. Of several faults, it prints all but the last.
func (c *cli) badRows(err error) error {
	if errors.Is(err, rows.ErrFormat) {
		return usage("%v", err)
	}
	if faults, ok := errors.AsType[transfer.Faults](err); ok {
		for _, fault := range faults[:len(faults)-1] {
			c.say("%s", oneLine(fault.Error()))
		}
		err = faults[len(faults)-1]
	}
	return badInput(err)
}

func (c *cli) printImported(total admin.Imported, elapsed time.Duration) error {
	if total.Kept > 0 {
		c.say("%s kept; to replace them, add --overwrite", plural.Of(total.Kept, "key exists, and was", "keys exist, and were"))
	}
	if total.Expired > 0 {
		c.say("%s skipped", plural.Of(total.Expired, "key has expired, and was", "keys have expired, and were"))
	}
	out := imported{total.Keys, total.Entries, total.Kept, total.Expired, elapsed.Seconds()}
	return c.Print(out, func(w io.Writer) { fmt.Fprintf(w, "%s in %.1f s\n", transfer.DescribeStored(total), out.Seconds) })
}
