// Package rows reads and writes the files of imports and exports, and sends their rows to a cluster.
//
// CSV and JSONLines read records. Table and TableWriter read and write JSON objects as CSV with typed
// columns. states.go makes rows of these for any actor type, values.go for the simpler files of kv, and
// export.go writes both. NewSpool reads all rows, and an Importer has a member check them before it
// stores the first. Memory does not grow with the file.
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
)

// Row is a key and its value, with their line number in the file.
type Row struct {
	Line  int
	Key   string
	Value []byte
}

const maxKey = 1 << 10 // the engine's limit

// Faults has the errors of a file in the order of their lines, so that the user can correct several at once.
type Faults []error

// maxFaults is the number of bad rows at which a check stops.
const maxFaults = 10

func (f Faults) Error() string   { return errors.Join(f...).Error() }
func (f Faults) Unwrap() []error { return f }

// FromCSV returns the rows of a CSV file as values of kv. Each is a JSON object with a string for each column.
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
