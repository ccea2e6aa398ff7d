package rows

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"

	"chainmail/internal/api"
)

// Exported is one line of the output of `kv export`.
type Exported struct {
	api.Name
	api.Content
}

// BadLine is the error for an invalid line in an export file.
type BadLine struct{ error }

// ReadExported returns an iterator over the rows of an export file. It stops after the first
// error, which is a BadLine.
func ReadExported(r io.Reader, name string) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		d := json.NewDecoder(r)
		for line := 1; ; line++ {
			var x Exported
			err := d.Decode(&x)
			if errors.Is(err, io.EOF) {
				return
			}
			row := Row{Line: line, Key: x.Name.String()}
			if err == nil {
				row.Value, err = x.Bytes()
			}
			if err == nil {
				err = row.check()
			}
			if err != nil {
				err = BadLine{fmt.Errorf("%s:%d: %w", name, line, err)}
			}
			if !yield(row, err) || err != nil {
				return
			}
		}
	}
}
