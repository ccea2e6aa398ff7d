package rows

import (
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
	var x exported
	values := Checked(name, kinds.MaxValue, func() (row transfer.Record, err error) {
		x = exported{}
		if row.Line, err = in.Next(&x); err != nil {
			return row, err
		}
		row.Key = x.String()
		if row.Value, err = x.Bytes(); err != nil {
			return row, textio.Errorf(name, row.Line, "%w", err)
		}
		return row, nil
	})
	return asValues(values, &x.Expires)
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
