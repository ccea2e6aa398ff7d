package rows

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"time"

	"chainmail/admin"
	"chainmail/internal/transfer"
)

// ToStates returns the Writer of the files that Input.States reads. Of o, it uses only CSV and NoFormulaGuard.
func ToStates(ctx context.Context, w io.Writer, c transfer.Cluster, typ string, o admin.ExportOptions) (transfer.Writer, error) {
	if !o.CSV && !o.NoFormulaGuard {
		return linesWriter{bufio.NewWriter(w)}, nil
	}
	columns, err := c.Columns(ctx, typ)
	layout := LayoutOf(columns)
	layout.IsUnguarded = o.NoFormulaGuard
	return ToTable(w, layout), err
}

type linesWriter struct{ out *bufio.Writer }

func (w linesWriter) Write(row *transfer.Row) error { return json.NewEncoder(w.out).Encode(row) }

func (w linesWriter) Flush() error { return w.out.Flush() }

// ToExport returns the Writer of the files that FromExport reads. The rows must be of the type kv.
func ToExport(w io.Writer) transfer.Writer { return valuesWriter{linesWriter{bufio.NewWriter(w)}} }

type valuesWriter struct{ linesWriter }

func (w valuesWriter) Write(row *transfer.Row) error {
	line := exported{Name: row.Name(), Expires: row.Expires}
	if err := json.Unmarshal(row.State, &line.Content); err != nil {
		return err
	}
	return json.NewEncoder(w.out).Encode(line)
}

// ToTable returns the Writer of the files that FromTable reads. l is a result of LayoutOf.
func ToTable(w io.Writer, l Layout) transfer.Writer { return statesWriter{NewTableWriter(w, l)} }

type statesWriter struct{ *TableWriter }

func (w statesWriter) Write(row *transfer.Row) error {
	t := tableRow{Key: row.Key, Expires: row.Expires, Schema: row.Schema, State: row.State, More: *row}
	t.More.Key = ""
	t.More.Expires = time.Time{}
	t.More.Schema = nil
	t.More.State = nil
	if w.write(&t) == nil {
		return nil
	}
	// A value does not fit its cell, or the member has another program than the one that has named the columns.
	t.More.State = t.State
	t.State = nil
	return w.write(&t)
}

func (w statesWriter) write(t *tableRow) error {
	object, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return w.TableWriter.Write(object)
}
