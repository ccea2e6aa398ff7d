// Package rows reads files as key/value rows, and imports them into kv actors. In a CSV file, one
// column is the key, and the value is a JSON object of all columns. In the output of `kv export`,
// each line is a JSON object with a key and its value.
//
// CSV and JSONLines read records, and know nothing of kv. FromCSV and FromExport make rows of them.
// Table and TableWriter read and write the objects of any type as CSV with typed columns.
// NewSpool reads and checks all rows before Import stores the first. Memory does not grow with the
// file. A fault in a line is a *textio.Error, and docs/reference/files.md has the rules for users.
package rows

import (
	"encoding/json"
	"errors"
	"io"
	"iter"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/internal/textio"
)

// Row is a key and its value to import into a kv actor, with their line number in the file.
type Row struct {
	Line  int
	Key   string
	Value []byte
}

const maxKey = 1 << 10 // the engine's limit

// Exported is one line of the output of `kv export`.
type Exported struct {
	api.Name
	api.Content
}

// FromExport returns the rows of an export file. name is the file name for error messages.
func FromExport(r io.Reader, name string) iter.Seq2[Row, error] {
	in := newJSONLines(r, name, maxKVObjectBytes)
	return Checked(name, kinds.MaxValue, func() (row Row, err error) {
		var x Exported
		if row.Line, err = in.Next(&x); err != nil {
			return row, err
		}
		row.Key = x.String()
		if row.Value, err = x.Bytes(); err != nil {
			return row, textio.Errorf(name, row.Line, "%w", err)
		}
		return row, nil
	})
}

// FromCSV returns the rows of a CSV file.
func FromCSV(in *CSV) iter.Seq2[Row, error] {
	fields := map[string]string{}
	return Checked(in.lines.Name, kinds.MaxValue, func() (Row, error) {
		line, cells, err := in.Next()
		if err != nil {
			return Row{}, err
		}
		for i, name := range in.Columns {
			fields[name] = cells[i]
		}
		if fields[""] == "" {
			delete(fields, "")
		}
		value, err := json.Marshal(fields)
		return Row{Line: line, Key: cells[in.Key], Value: value}, err
	})
}

// Checked calls next until it returns io.EOF, and checks the sizes of its keys and values. It stops after
// the first error. name is the file name for error messages.
func Checked(name string, maxValue int, next func() (Row, error)) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		for {
			row, err := next()
			if errors.Is(err, io.EOF) {
				return
			}
			if err == nil {
				err = row.check(name, maxValue)
			}
			if !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// check returns an error if the cluster would reject the row.
func (r *Row) check(name string, maxValue int) error {
	switch {
	case r.Key == "":
		return textio.Errorf(name, r.Line, "the key is empty")
	case len(r.Key) > maxKey:
		return textio.Errorf(name, r.Line, "the key has %d bytes; at most %d are allowed", len(r.Key), maxKey)
	case len(r.Value) > maxValue:
		return textio.Errorf(name, r.Line, "the row has %d bytes; at most %d are allowed", len(r.Value), maxValue)
	}
	return nil
}

// Read returns all rows of a CSV file, for callers that need them in memory. key names the key column.
func Read(r io.Reader, name, key string) (all []Row, notes []string, err error) {
	in, err := NewCSV(r, name, key)
	if err != nil {
		return nil, nil, err
	}
	spool, err := NewSpool(FromCSV(in), name, func(int) {})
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
