package rows

import (
	"io"
	"iter"
	"time"

	"chainmail/internal/actors/schema"
	"chainmail/internal/transfer"
)

// Input is the file of an import.
type Input struct {
	io.Reader
	Name string // for errors
	Key  string // the key column of a CSV file

	Note     func(text string) // gets what was skipped, changed or assumed, for the user
	Progress func(n int)       // gets the number of rows so far
}

// Lines reads a whole file of JSON Lines with states. The caller must close the result.
func (in Input) Lines() (*transfer.Spool, error) { return in.spool(FromLines(in, in.Name)) }

// Table is like Lines, for a CSV file whose states have the given columns.
func (in Input) Table(state []schema.Column) (*transfer.Spool, error) {
	table, err := NewTable(in, in.Name, in.Key, LayoutOf(state), in.Progress)
	if err != nil {
		return nil, err
	}
	defer table.Close()
	in.noteAll(table.Notes())
	return in.spool(FromTable(table, in.Name))
}

// Values is like Lines, for a file of `kv import`. It is CSV if Key names a column, and otherwise an export.
func (in Input) Values() (*transfer.Spool, error) {
	if in.Key == "" {
		return in.spool(FromExport(in, in.Name))
	}
	table, err := NewCSV(in, in.Name, in.Key)
	if err != nil {
		return nil, err
	}
	defer func() { in.noteAll(table.Notes()) }() // also after an error, which a note may explain
	return in.spool(asValues(FromCSV(table), new(time.Time)))
}

func (in Input) spool(records iter.Seq2[transfer.Record, error]) (*transfer.Spool, error) {
	return transfer.NewSpool(records, in.Name, in.Progress)
}

func (in Input) noteAll(notes []string) {
	for _, note := range notes {
		in.Note(note)
	}
}
