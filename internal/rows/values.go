package rows

import (
	"cmp"
	"encoding/json/jsontext"
	"io"
	"iter"
	"time"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

// exported is one line of the output of `kv export`.
type exported struct {
	transfer.Name
	transfer.Content
	Expires time.Time `json:"expires,omitzero"`
}

// FromExport returns the rows of a file of `kv export`, for an import. name is the file name for error messages.
func FromExport(r io.Reader, name string) iter.Seq2[transfer.Record, error] {
	in := NewJSONLines(r, name, maxKVObjectBytes)
	in.example = `{"key": "NAME", "value": "TEXT"}, as an export does, or name the field of the keys with --key`
	var expires time.Time
	values := Checked(name, kinds.MaxValue, func() (row transfer.Record, err error) {
		var x struct {
			exported
			Expires spelledTime `json:"expires"`
		}
		if row.Line, err = in.Next(&x); err != nil {
			return row, err
		}
		row.Key = x.String()
		expires = x.Expires.Time
		if row.Value, err = x.Bytes(); err != nil {
			return row, textio.Errorf(name, row.Line, "%w", err)
		}
		return row, nil
	})
	return asValues(values, &expires)
}

// fromFlatValues returns each object of a JSON Lines file as the value of the key that it contains.
func fromFlatValues(r io.Reader, name string, f Format) iter.Seq2[transfer.Record, error] {
	in := newFlatReader(NewJSONLines(r, name, maxKVObjectBytes), f)
	return Checked(name, kinds.MaxValue, func() (transfer.Record, error) {
		line, members, keyAt, err := in.next()
		if err != nil {
			return transfer.Record{}, err
		}
		key, err := keyOf(members[keyAt])
		value := jsontext.Value(members.encode())
		if err = cmp.Or(err, value.Compact()); err != nil {
			return transfer.Record{}, textio.Errorf(name, line, "%w", err)
		}
		return transfer.Record{Line: line, Key: key, Value: value}, nil
	})
}

// asValues converts records whose Value is that of a kv key to those of an import. expires has the expiry of the
// current one.
func asValues(values iter.Seq2[transfer.Record, error], expires *time.Time) iter.Seq2[transfer.Record, error] {
	return func(yield func(transfer.Record, error) bool) {
		for row, err := range values {
			if err == nil {
				row, err = row.AsValue(*expires)
			}
			if !yield(row, err) {
				return
			}
		}
	}
}
