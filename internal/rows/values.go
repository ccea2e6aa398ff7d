package rows

import (
	"encoding/json"
	"io"
	"iter"
	"time"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/internal/textio"
)

// exported is one line of the output of `kv export`.
type exported struct {
	api.Name
	api.Content
	Expires time.Time `json:"expires,omitzero"`
}

// FromExport returns the rows of a file of `kv export`, for an Importer. name is the file name for error messages.
func FromExport(r io.Reader, name string) iter.Seq2[Row, error] {
	in := newJSONLines(r, name, maxKVObjectBytes)
	var x exported
	values := Checked(name, kinds.MaxValue, func() (row Row, err error) {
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

// AsValues converts rows whose Value is that of a kv key to rows for an Importer.
func AsValues(values iter.Seq2[Row, error]) iter.Seq2[Row, error] {
	return asValues(values, new(time.Time))
}

// asValues is AsValues with the expiry of the current row.
func asValues(values iter.Seq2[Row, error], expires *time.Time) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		for row, err := range values {
			if err == nil {
				// Members of all versions know this form, unless it has an expiry.
				object := api.ImportRow{Row: api.Row{RawKey: []byte(row.Key)}, Value: row.Value}
				object.Expires = *expires
				row.Value, err = json.Marshal(&object)
			}
			if !yield(row, err) {
				return
			}
		}
	}
}
