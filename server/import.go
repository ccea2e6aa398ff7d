package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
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
		in, name := c.stdin.Reader, "standard input"
		if args[0] != "-" {
			f, err := os.Open(args[0])
			if err != nil {
				return usage("%v", err)
			}
			defer f.Close()
			in = f
			name = args[0]
		}
		list := rows.ReadExported(in, name)
		if *key != "" {
			all, err := rows.Read(in, name, *key)
			if err != nil {
				return fail(exitUsage, "correct the file", "%w", err)
			}
			list = rows.Each(all)
		}
		return c.askUntilSignal(cmd.Context(), func(ctx context.Context, cl *api.Client) error {
			cl.IsBulk = true
			began := time.Now()
			n, err := rows.Import(ctx, cl, list, c.timeout, func(n int) { c.progress("%d rows so far", n) })
			if errors.As(err, new(rows.BadLine)) {
				return fail(exitFailed, "correct the file; if it is CSV, add --key COL",
					"imported %s: %w", plural.Of(n, "row", "rows"), err)
			}
			if err != nil {
				return fail(exitFailed, afterProxyHint(err, "run the same import again: it writes the same values"),
					"imported %s: %w", plural.Of(n, "row", "rows"), err)
			}
			out := imported{n, time.Since(began).Seconds()}
			return c.Print(out, func(w io.Writer) { fmt.Fprintf(w, "%s in %.1f s\n", plural.Of(n, "row", "rows"), out.Seconds) })
		})
	}
	return cmd
}
