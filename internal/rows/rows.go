// Package rows reads files as key/value rows, and imports them into kv actors. In a CSV file, one
// column is the key, and the value is a JSON object of all columns. In the output of `kv export`,
// each line is a JSON object with a key and its value.
package rows

import (
	"bufio"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"

	"chainmail/internal/actors/kinds"
)

// Row is a key and its value to import into a kv actor, with their line number in the file.
type Row struct {
	Line  int
	Key   string
	Value []byte
}

const (
	maxKey        = 1 << 10 // the engine's limit
	byteOrderMark = "\ufeff"
)

// Read reads a whole CSV file as rows to import. name is the file name for error messages, and key
// names the key column. If any row is invalid, Read returns no rows, and an error that names the
// line. A file is invalid if the key column is missing, a column occurs twice, or a record is not
// UTF-8 or has the wrong number of fields. Keys must be unique, not empty and not too long.
func Read(r io.Reader, name, key string) ([]Row, error) {
	text := bufio.NewReader(r)
	// A byte order mark would become part of the first column's name.
	if b, _ := text.Peek(len(byteOrderMark)); string(b) == byteOrderMark {
		text.Discard(len(b))
	}
	c := csv.NewReader(text)
	head, err := c.Read()
	if err != nil {
		return nil, fmt.Errorf("%s: cannot read the header: %w", name, err)
	}
	at := slices.Index(head, key)
	if at < 0 {
		return nil, fmt.Errorf("%s:1: no column %q; it has %q", name, key, head)
	}
	for i, h := range head { // columns with the same name would collide in the JSON object
		if !utf8.ValidString(h) || slices.Contains(head[:i], h) {
			return nil, fmt.Errorf("%s:1: column %q occurs twice or is not UTF-8", name, h)
		}
	}
	var out []Row
	lines := map[string]int{}
	for {
		rec, err := c.Read()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w; nothing was imported", name, err)
		}
		line, _ := c.FieldPos(0)
		row, err := makeRow(head, rec, at)
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w; nothing was imported", name, line, err)
		}
		if old, twice := lines[row.Key]; twice {
			return nil, fmt.Errorf("%s:%d: key %q is already in line %d; nothing was imported", name, line, row.Key, old)
		}
		lines[row.Key] = line
		row.Line = line
		out = append(out, row)
	}
}

func makeRow(head, rec []string, at int) (Row, error) {
	fields := make(map[string]string, len(head))
	for i, h := range head {
		if !utf8.ValidString(rec[i]) { // JSON would replace the invalid bytes
			return Row{}, fmt.Errorf("column %q is not UTF-8", h)
		}
		fields[h] = rec[i]
	}
	value, err := json.Marshal(fields)
	if err != nil {
		return Row{}, err
	}
	row := Row{Key: rec[at], Value: value}
	return row, row.check()
}

// check returns an error if the cluster would reject the row.
func (r *Row) check() error {
	switch {
	case r.Key == "":
		return errors.New("the key is empty")
	case len(r.Key) > maxKey:
		return fmt.Errorf("the key has %d bytes; at most %d are allowed", len(r.Key), maxKey)
	case len(r.Value) > kinds.MaxValue:
		return fmt.Errorf("the row has %d bytes; at most %d are allowed", len(r.Value), kinds.MaxValue)
	}
	return nil
}
