package rows

import (
	"errors"
	"io"
	"strings"
	"unicode"

	"chainmail/internal/textio"
)

const (
	// maxRecordBytes limits the text of one CSV record. It is twice the largest value.
	maxRecordBytes = 2 << 20
	// byteOrderMark begins a line in the middle of files that were joined.
	byteOrderMark = "\ufeff"
)

// errQuote is in the errors of records after which reading can go on.
var errQuote = errors.New(`within quotes, write each " twice`)

// records splits lines into the cells of RFC 4180. Unlike encoding/csv, it accepts any line end and spaces
// around quotes, trims only cells without quotes, and stops at a limit if a quote is not closed.
type records struct {
	lines     *textio.Lines
	separator string

	line      int  // where the current record begins
	bytes     int  // of the current record so far
	isTrimmed bool // spaces were removed around a cell of the current record
}

// next returns the cells of the next record, or io.EOF.
func (r *records) next() (cells []string, err error) {
	rest, end, err := r.lines.Next()
	if err != nil {
		return nil, err
	}
	rest = strings.TrimPrefix(rest, byteOrderMark)
	r.line = r.lines.Number
	r.bytes = len(rest)
	r.isTrimmed = false
	for hasMore := true; hasMore; {
		var raw, cell string
		if inner, isQuoted := strings.CutPrefix(strings.TrimLeftFunc(rest, r.isPadding), `"`); isQuoted {
			if cell, rest, err = r.unquote(inner, &end); err != nil {
				return nil, err
			}
			raw, rest, hasMore = strings.Cut(rest, r.separator)
			if strings.TrimSpace(raw) != "" {
				return nil, textio.Errorf(r.lines.Name, r.line, "cell %d has text after its closing quote in line %d; %w",
					len(cells)+1, r.lines.Number, errQuote)
			}
		} else {
			raw, rest, hasMore = strings.Cut(rest, r.separator)
			cell = strings.TrimSpace(raw)
			r.isTrimmed = r.isTrimmed || cell != raw
		}
		cells = append(cells, cell)
	}
	return cells, nil
}

func (r *records) isPadding(c rune) bool { return unicode.IsSpace(c) && string(c) != r.separator }

// unquote reads a cell from after its opening quote, and returns the rest of the line of its closing quote.
// end is the end of the current line, which it updates.
func (r *records) unquote(rest string, end *string) (cell, after string, err error) {
	var b strings.Builder
	for {
		part, after, hasQuote := strings.Cut(rest, `"`)
		b.WriteString(part)
		if hasQuote && !strings.HasPrefix(after, `"`) {
			return b.String(), after, nil
		}
		if hasQuote {
			b.WriteByte('"')
			rest = after[1:]
			continue
		}
		b.WriteString(strings.Replace(*end, "\r\n", "\n", 1))
		rest, *end, err = r.lines.Next()
		r.bytes += len(rest) + 1
		switch {
		case errors.Is(err, io.EOF):
			return "", "", textio.Errorf(r.lines.Name, r.line, "a quote is not closed before the file ends")
		case err != nil:
			return "", "", err
		case r.bytes > maxRecordBytes:
			return "", "", textio.Errorf(r.lines.Name, r.line, "a quote is not closed within %d bytes", maxRecordBytes)
		}
	}
}

// countFilled returns the number of cells that are not empty.
func countFilled(cells []string) (n int) {
	for _, cell := range cells {
		if cell != "" {
			n++
		}
	}
	return n
}
