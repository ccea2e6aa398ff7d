package rows

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"time"

	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

// This file reads the files of `actors import`. Each row has the JSON of an transfer.Row. That of a log's entry has no
// Key, because it may share that with other rows.

// fromLines returns the rows of a JSON Lines file. With a key in its format, each object has only fields.
func fromLines(r io.Reader, s *speller) iter.Seq2[transfer.Record, error] {
	in := NewJSONLines(r, s.name, host.MaxRowBytes)
	in.example = `{"key": "NAME", "state": {"FIELD": VALUE, ...}}, as an export does, or name the field of the keys with --key`
	next := func(row *transfer.Row) (int, error) { return nextExported(in, s, row) }
	if s.Key != "" {
		flat := newFlatReader(in, s.Format)
		next = func(row *transfer.Row) (int, error) { return nextFlat(flat, s, row) }
	}
	return fromRows(s.name, next)
}

func nextExported(in *JSONLines, s *speller, row *transfer.Row) (int, error) {
	var spelled struct {
		transfer.Row
		Expires spelledTime `json:"expires"`
	}
	line, err := in.Next(&spelled)
	if err != nil {
		return line, err
	}
	*row = spelled.Row
	row.Expires = spelled.Expires.Time
	row.State, err = s.respellState(line, row.State)
	if err != nil {
		return line, textio.Errorf(s.name, line, "%w", err)
	}
	return line, nil
}

func nextFlat(in *flatReader, s *speller, row *transfer.Row) (int, error) {
	line, members, keyAt, err := in.next()
	if err != nil {
		return line, err
	}
	row.Key, err = keyOf(members[keyAt])
	if err == nil {
		row.State, err = s.flatState(line, members, keyAt)
	}
	if err != nil {
		return line, textio.Errorf(s.name, line, "%w", err)
	}
	return line, nil
}

// tableRow is an transfer.Row as a table has it. What most rows lack shares one column.
type tableRow struct {
	Key     string          `json:"key"`
	Expires time.Time       `json:"expires,omitzero"`
	Schema  *int            `json:"schema,omitempty"`
	State   json.RawMessage `json:"state,omitempty"`
	More    transfer.Row    `json:"more,omitzero"`
}

// LayoutOf returns the layout of a table whose states have the given columns.
func LayoutOf(state []schema.Column) Layout {
	return Layout{Extra: []schema.Column{{Name: "schema", Kind: schema.Integer}, {Name: "more", Kind: schema.JSON}}, State: state}
}

// FromTable returns the rows of a CSV file that has the layout of LayoutOf.
func FromTable(in *Table, name string) iter.Seq2[transfer.Record, error] {
	return fromRows(name, func(row *transfer.Row) (int, error) {
		var t tableRow
		line, err := in.Next(&t)
		if err != nil {
			return line, err
		}
		*row = t.More
		needsNoCells := row.State != nil || row.Entry != nil
		switch {
		case row.Key != "" || !row.Expires.IsZero() || row.Schema != nil || needsNoCells && !isBlank(t.State):
			return line, textio.Errorf(name, line, `the "_more" column contradicts the other columns`)
		case needsNoCells:
		case t.State == nil:
			row.State = json.RawMessage("{}")
		default:
			row.State = t.State
		}
		row.Key = t.Key
		row.Expires = t.Expires
		row.Schema = t.Schema
		return line, nil
	})
}

// isBlank reports whether all cells of a state are empty.
func isBlank(state json.RawMessage) bool {
	var fields map[string]any
	return state == nil || json.Unmarshal(state, &fields) == nil &&
		!slices.ContainsFunc(slices.Collect(maps.Values(fields)), func(v any) bool { return v != nil })
}

// fromRows calls next until it returns io.EOF, and checks what needs no member.
func fromRows(name string, next func(*transfer.Row) (line int, err error)) iter.Seq2[transfer.Record, error] {
	return func(yield func(transfer.Record, error) bool) {
		var last awaitedEntries
		var row transfer.Row
		read := func() (transfer.Record, error) {
			row = transfer.Row{}
			line, err := next(&row)
			if errors.Is(err, io.EOF) || err == nil && row.Entry == nil {
				if err := last.checkEnded(); err != nil {
					return transfer.Record{}, textio.Errorf(name, last.line, "%w", err)
				}
			}
			if err != nil {
				return transfer.Record{}, err
			}
			if err := last.advance(line, &row); err != nil {
				return transfer.Record{}, textio.Errorf(name, line, "%w", err)
			}
			object, err := json.Marshal(&row)
			return transfer.Record{Line: line, Key: row.Name().String(), Value: object}, err
		}
		for r, err := range Checked(name, host.MaxRowBytes, read) {
			if row.Entry != nil {
				r.Key = ""
			}
			if !yield(r, err) {
				return
			}
		}
	}
}

// awaitedEntries has the entries that the last state has announced, and that have not followed yet.
type awaitedEntries struct {
	line int
	key  string
	logs map[string]host.LogSummary
}

func (a *awaitedEntries) advance(line int, row *transfer.Row) error {
	key := row.Name().String()
	if row.Entry == nil {
		if row.State == nil {
			return errors.New(`the line has neither "state" nor "entry"; the fields of a key belong in "state"`)
		}
		*a = awaitedEntries{line, key, maps.Clone(row.Logs)}
		return nil
	}
	left := a.logs[row.Log]
	switch {
	case key != a.key || left.First >= left.Next:
		return fmt.Errorf("entry %d of log %.100q is not announced; an entry follows the state of its key, "+
			`whose "logs" must include its offset; to leave out a key, delete all its rows`, row.Entry.Offset, row.Log)
	case row.Entry.Offset != left.First:
		return fmt.Errorf("the entry has offset %d, but %d comes next in log %.100q", row.Entry.Offset, left.First, row.Log)
	}
	left.First++
	a.logs[row.Log] = left
	return nil
}

func (a *awaitedEntries) checkEnded() error {
	for _, name := range slices.Sorted(maps.Keys(a.logs)) {
		if left := a.logs[name]; left.First < left.Next {
			return fmt.Errorf("the entries %d to %d of log %.100q do not follow, so the file is cut off, or its rows "+
				"were sorted or deleted; keep the rows of each key together, in their order",
				left.First, left.Next-1, name)
		}
	}
	return nil
}
