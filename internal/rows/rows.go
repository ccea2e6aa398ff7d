// Package rows reads and writes the files of imports and exports; see package transfer.
//
// CSV and JSONLines read records. Table and TableWriter read and write JSON objects as CSV with typed
// columns. states.go makes rows of these for any actor type, values.go for the simpler files of kv, and
// export.go writes both. An import begins at Input, and a Format has what the user states about its file.
// Memory does not grow with the file.
//
// A fault in a line is a *textio.Error, and docs/reference/files.md has the rules for users.
package rows

import (
	"encoding/json"
	"errors"
	"io"
	"iter"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

const maxKey = 1 << 10 // the engine's limit

// FromCSV returns the rows of a CSV file as values of kv. Each is a JSON object with a string for each column.
func FromCSV(in *CSV) iter.Seq2[transfer.Record, error] {
	fields := map[string]any{}
	return Checked(in.lines.Name, kinds.MaxValue, func() (transfer.Record, error) {
		line, cells, err := in.Next()
		if err != nil {
			return transfer.Record{}, err
		}
		for i, name := range in.Columns {
			fields[name] = cells[i]
			if in.isNull(i, cells[i]) {
				fields[name] = nil
			} else if err := in.checkText(i, cells[i]); err != nil {
				return transfer.Record{}, textio.Errorf(in.lines.Name, line, "%w", err)
			}
		}
		if fields[""] == "" {
			delete(fields, "")
		}
		value, err := json.Marshal(fields)
		return transfer.Record{Line: line, Key: cells[in.Key], Value: value}, err
	})
}

// Checked calls next until it returns io.EOF, and checks the sizes of its keys and values. It stops after
// the first error. name is the file name for error messages.
func Checked(name string, maxValue int, next func() (transfer.Record, error)) iter.Seq2[transfer.Record, error] {
	return func(yield func(transfer.Record, error) bool) {
		for {
			row, err := next()
			if errors.Is(err, io.EOF) {
				return
			}
			if err == nil {
				err = checkSizes(&row, name, maxValue)
			}
			if !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// checkSizes returns an error if the cluster would reject the row.
func checkSizes(r *transfer.Record, name string, maxValue int) error {
	switch {
	case r.Key == "":
		return textio.Errorf(name, r.Line, "the key is empty")
	case len(r.Key) > maxKey:
		return textio.Errorf(name, r.Line, "the key is %d bytes; at most %d are allowed", len(r.Key), maxKey)
	case len(r.Value) > maxValue:
		return textio.Errorf(name, r.Line, "the row is %d bytes; at most %d are allowed", len(r.Value), maxValue)
	}
	return nil
}

// Read returns all rows of a CSV file, for callers that need them in memory. key names the key column.
func Read(r io.Reader, name, key string) (all []transfer.Record, notes []string, err error) {
	in, err := NewCSV(r, name, Format{Key: key})
	if err != nil {
		return nil, nil, err
	}
	spool, err := transfer.NewSpool(FromCSV(in), name, func(int) {})
	if err != nil {
		return nil, nil, err
	}
	defer spool.Close()
	for row, err := range spool.Rows() {
		if err != nil {
			return nil, nil, err
		}
		all = append(all, row)
	}
	return all, in.Notes(), nil
}
