package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/spf13/cobra"

	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/rows"
)

// bulkTimeout is the default timeout of each request of commands that may move much data; see cli.walk.
const bulkTimeout = 10 * time.Minute

// importBatchTimeout is the default timeout of each batch of an import, the same as for a restore.
const importBatchTimeout = 2 * time.Minute

// addTimeoutFlag replaces the global --timeout with one that has the default d, also in the help.
func (c *cli) addTimeoutFlag(cmd *cobra.Command, d time.Duration) {
	timeout := cmd.Flags().Duration("timeout", d, "how long to wait")
	cmd.PreRun = func(*cobra.Command, []string) { c.timeout = *timeout }
}

// defaultTimeout is like addTimeoutFlag, for a default that is chosen while the command runs. It does
// nothing if the user has passed --timeout.
func (c *cli) defaultTimeout(cmd *cobra.Command, d time.Duration) {
	if !cmd.Flags().Changed("timeout") {
		c.timeout = d
	}
}

// afterProxyHint returns the advice to repeat a command that has failed with err. If a proxy would refuse
// it again, the remedy for that comes first.
func afterProxyHint(err error, repeat string) string {
	if p, ok := errors.AsType[*api.Problem](err); ok && api.IsFromProxy(err) && !p.UnknownOutcome {
		return p.Hint + "; then " + repeat
	}
	return repeat
}

// imported is the output of "kv import": the number of rows stored, and the time taken.
type imported struct {
	Imported int     `json:"imported"`
	Seconds  float64 `json:"seconds"`
}

func kvImportCmd(c *cli) *cobra.Command {
	cmd := newCommand("import FILE", cobra.ExactArgs(1),
		"Store what kv export has written; or, with --key, each row of a CSV file as a JSON object")
	key := cmd.Flags().String("key", "", "the file is CSV, and this column has the keys")
	c.addTimeoutFlag(cmd, importBatchTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		began := time.Now()
		spool, err := c.readRows(args[0], *key)
		if err != nil {
			return err
		}
		defer spool.Close()
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			cl.IsBulk = true
			n, err := rows.Import(ctx, cl, spool.Rows(), c.timeout, func(n int) { c.progress("%d rows so far", n) })
			if err != nil { // batches that were on their way may have been stored too
				return fail(exitFailed, afterProxyHint(err, "run the same import again: it writes the same values"),
					"imported %s or more: %w", plural.Of(n, "row", "rows"), err)
			}
			out := imported{n, time.Since(began).Seconds()}
			return c.Print(out, func(w io.Writer) { fmt.Fprintf(w, "%s in %.1f s\n", plural.Of(n, "row", "rows"), out.Seconds) })
		})
	}
	return cmd
}

// readRows reads and checks a whole file. It is CSV if key names a column, and otherwise an export.
func (c *cli) readRows(path, key string) (*rows.Spool, error) {
	in, name, err := c.openInput(path)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	var list iter.Seq2[rows.Row, error]
	if key == "" {
		list = rows.FromExport(in, name)
	} else {
		table, err := rows.NewCSV(in, name, key)
		if err != nil {
			return nil, badInput(err)
		}
		list = rows.FromCSV(table)
		defer func() { // also after an error, which a note may explain
			for _, note := range table.Notes() {
				c.say("%s: %s", name, note)
			}
		}()
	}
	spool, err := rows.NewSpool(list, name, func(n int) { c.progress("%d rows checked so far", n) })
	if err != nil {
		return nil, badInput(err)
	}
	return spool, nil
}
