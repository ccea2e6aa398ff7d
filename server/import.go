package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/schema"
	"chainmail/internal/api"
	"chainmail/internal/disk"
	"chainmail/internal/plural"
	"chainmail/internal/rows"
	"chainmail/rpc"
)

// importBatchTimeout is the default timeout of each batch of an import, the same as for a restore.
const importBatchTimeout = 2 * time.Minute

// afterProxyHint returns the advice to repeat a command that has failed with err. If a proxy would refuse
// it again, the remedy for that comes first.
func afterProxyHint(err error, repeat string) string {
	if p, ok := errors.AsType[*api.Problem](err); ok && api.IsFromProxy(err) && !p.UnknownOutcome {
		return p.Hint + "; then " + repeat
	}
	return repeat
}

// imported is the output of an import: its rows.Totals, and the time taken.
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
	isCSV := cmd.Flags().Bool("csv", false, "the file is CSV; implied by --key, and by a name that ends with .csv")
	key := cmd.Flags().String("key", "", "the column with the keys, unless it is _key")
	overwrite := cmd.Flags().Bool("overwrite", false, "also replace the keys that exist")
	dryRun := cmd.Flags().Bool("dry-run", false, "only check the file")
	c.addTimeoutFlag(cmd, importBatchTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		x := importJob{Importer: rows.Importer{Type: args[0], Keep: !*overwrite}, isDryRun: *dryRun}
		read := c.readLines
		if *isCSV || *key != "" || hasCSVName(args[1]) {
			var columns []schema.Column
			err := c.walk(cmd, func(ctx context.Context, cl *api.Client) (err error) {
				columns, err = api.ListColumns.At(x.Type).Call(ctx, cl, nil)
				return err
			})
			if err != nil {
				return err
			}
			read = func(in io.Reader, name string) (*rows.Spool, error) { return c.readTable(in, name, *key, columns) }
		}
		return c.importFile(cmd.Context(), x, args[1], read)
	}
	return cmd
}

func kvImportCmd(c *cli) *cobra.Command {
	cmd := newCommand("import FILE", cobra.ExactArgs(1),
		"Store what kv export has written; or, with --key, each row of a CSV file as a JSON object")
	key := cmd.Flags().String("key", "", "the file is CSV, and this column has the keys")
	c.addTimeoutFlag(cmd, importBatchTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		read := func(in io.Reader, name string) (*rows.Spool, error) { return c.readValues(in, name, *key) }
		return c.importFile(cmd.Context(), importJob{Importer: rows.Importer{Type: kinds.KV}}, args[0], read)
	}
	return cmd
}

func hasCSVName(path string) bool { return strings.EqualFold(filepath.Ext(path), ".csv") }

// importJob is one run of an import.
type importJob struct {
	rows.Importer
	isDryRun bool

	// importFile sets these.
	spool *rows.Spool
	name  string // of the file
	began time.Time
}

// importFile reads the whole file at path, has a member check it, and only then stores it.
func (c *cli) importFile(ctx context.Context, x importJob, path string, read func(in io.Reader, name string) (*rows.Spool, error)) error {
	x.began = time.Now()
	in, name, err := c.openInput(path)
	if err != nil {
		return err
	}
	defer in.Close()
	x.name = name
	x.spool, err = read(in, name)
	if faults, ok := errors.AsType[rows.Faults](err); ok {
		return c.reportFaults(faults)
	} else if err != nil {
		return badInput(err)
	}
	defer x.spool.Close()
	return c.askUntilSignal(ctx, func(ctx context.Context, cl *api.Client) error {
		cl.IsBulk = true
		x.Client = cl
		x.Timeout = c.timeout
		if err := c.checkRows(ctx, x); err != nil {
			return err
		}
		if x.isDryRun {
			c.say("%s has no error; nothing was stored", name)
			return nil
		}
		return c.storeRows(ctx, x)
	})
}

func (c *cli) readProgress(n int) { c.progress("%d rows read so far", n) }

func (c *cli) sayNotes(name string, notes []string) {
	for _, note := range notes {
		c.say("%s: %s", name, note)
	}
}

func (c *cli) readLines(in io.Reader, name string) (*rows.Spool, error) {
	return rows.NewSpool(rows.FromLines(in, name), name, c.readProgress)
}

func (c *cli) readTable(in io.Reader, name, key string, columns []schema.Column) (*rows.Spool, error) {
	table, err := rows.NewTable(in, name, key, rows.LayoutOf(columns), c.readProgress)
	if err != nil {
		return nil, err
	}
	defer table.Close()
	c.sayNotes(name, table.Notes())
	return rows.NewSpool(rows.FromTable(table, name), name, c.readProgress)
}

// readValues reads a file of kv import. It is CSV if key names a column, and otherwise an export.
func (c *cli) readValues(in io.Reader, name, key string) (*rows.Spool, error) {
	if key == "" {
		return rows.NewSpool(rows.FromExport(in, name), name, c.readProgress)
	}
	table, err := rows.NewCSV(in, name, key)
	if err != nil {
		return nil, err
	}
	defer func() { c.sayNotes(name, table.Notes()) }() // also after an error, which a note may explain
	return rows.NewSpool(rows.AsValues(rows.FromCSV(table)), name, c.readProgress)
}

// checkRows returns an error if a member finds one in the file.
func (c *cli) checkRows(ctx context.Context, x importJob) error {
	faults, err := x.Check(ctx, x.spool, x.name, func(n int) { c.progress("%d rows checked so far", n) })
	p, isProblem := errors.AsType[*api.Problem](err)
	switch {
	case errors.Is(err, disk.ErrScratch):
		return badInput(err)
	case isProblem && p.Code == "bad-request" && !api.IsFromProxy(err) && x.Type == kinds.KV && !x.Keep && !x.isDryRun:
		return nil // during an upgrade, the member may know no dry run; it has always taken such rows without one
	case err != nil:
		return fmt.Errorf("%w; nothing was stored", err)
	case len(faults) == 0:
		return nil
	}
	return c.reportFaults(faults)
}

// reportFaults prints all faults but the last, and returns that as the command's error.
func (c *cli) reportFaults(faults rows.Faults) error {
	for _, fault := range faults[:len(faults)-1] {
		c.say("%s", oneLine(fault.Error()))
	}
	return badInput(faults[len(faults)-1])
}

func (c *cli) storeRows(ctx context.Context, x importJob) error {
	totals, err := x.Store(ctx, x.spool, func(n int) { c.progress("%d rows so far", n) })
	stored := plural.Of(totals.Imported, "row", "rows")
	if totals.Entries > 0 {
		stored += " and " + plural.Of(totals.Entries, "entry of a log", "entries of logs")
	}
	if err != nil { // batches that were on their way may have been stored too
		hint := afterProxyHint(err, "run the same import again: it writes the same values")
		if errors.Is(err, rpc.ErrRejected) {
			hint = "remove that cause; then " + hint
		}
		return fail(exitFailed, hint, "imported %s or more: %w", stored, err)
	}
	if totals.Kept > 0 {
		c.say("%s kept; to replace them, add --overwrite", plural.Of(totals.Kept, "key exists, and was", "keys exist, and were"))
	}
	if totals.Expired > 0 {
		c.say("%s skipped", plural.Of(totals.Expired, "key has expired, and was", "keys have expired, and were"))
	}
	out := imported{totals.Imported, totals.Entries, totals.Kept, totals.Expired, time.Since(x.began).Seconds()}
	return c.Print(out, func(w io.Writer) { fmt.Fprintf(w, "%s in %.1f s\n", stored, out.Seconds) })
}
