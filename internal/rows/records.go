package rows

import (
	"cmp"
	"errors"
	"io"
	"strings"
	"unicode"

	"chainmail/internal/actors/host"
	"chainmail/internal/textio"
)

const (
	// maxRecordBytes limits the text of one row of a Table. It leaves room for the quotes of CSV in each row
	// that an export writes.
	maxRecordBytes = host.MaxRowBytes * 4 / 3
	// maxKVRecordBytes limits a CSV record for kv. It is twice the largest value.
	maxKVRecordBytes = 2 << 20
	// maxCells limits a record, because an empty cell takes 17 times more memory than text.
	maxCells = 1 << 18
	// byteOrderMark begins a line in the middle of files that were joined.
	byteOrderMark = "\ufeff"
)

// errQuote is in the errors of records after which reading can go on.
var errQuote = errors.New(`within quotes, write each " twice`)

// records splits lines into the cells of RFC 4180. encoding/csv cannot take its place: that drops the CR
// of each CRLF in a cell, ends no line at a CR, refuses a space after a quote, and accepts 5" in a cell
// only in a mode in which a quote that is not closed silently swallows the following rows.
type records struct {
	lines     *textio.Lines
	separator string
	maxBytes  int // of a record

	// Of the current record:
	line      int    // where it begins
	bytes     int    // so far
	end       string // its line end; that of the previous record if the file ends without one
	isTrimmed bool   // spaces were removed around a cell
	isQuoted  []bool // by cell

	isConverted bool // restoreLineEnds has changed a cell
}

func newRecords(r io.Reader, name, separator string, maxBytes int) records {
	return records{lines: textio.NewLines(r, name, maxBytes), separator: separator, maxBytes: maxBytes}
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
	r.isConverted = false
	r.isQuoted = r.isQuoted[:0]
	for hasMore := true; hasMore; {
		if len(cells) == maxCells {
			return nil, textio.Errorf(r.lines.Name, r.line, "the row has more than %d cells", maxCells)
		}
		var raw, cell string
		inner, isQuoted := strings.CutPrefix(strings.TrimLeftFunc(rest, r.isPadding), `"`)
		if isQuoted {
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
		r.isQuoted = append(r.isQuoted, isQuoted)
	}
	r.end = cmp.Or(end, r.end)
	if r.lines.Number > r.line {
		r.restoreLineEnds(cells)
	}
	return cells, nil
}

// restoreLineEnds turns the line ends within cells into LF, if they are those of the file. Whoever saved it
// with CRLF or CR has changed them too. Others belong to the text.
func (r *records) restoreLineEnds(cells []string) {
	if !strings.HasPrefix(r.end, "\r") {
		return
	}
	toLF := strings.NewReplacer("\r\n", "\n", r.end, "\n")
	for i, cell := range cells {
		cells[i] = toLF.Replace(cell)
		r.isConverted = r.isConverted || cells[i] != cell
	}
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
		b.WriteString(*end)
		rest, *end, err = r.lines.Next()
		r.bytes += len(rest) + 1
		switch {
		case errors.Is(err, io.EOF):
			return "", "", textio.Errorf(r.lines.Name, r.line, "a quote is not closed before the file ends")
		case err != nil:
			return "", "", err
		case r.bytes > r.maxBytes:
			return "", "", textio.Errorf(r.lines.Name, r.line, "a quote is not closed within %d bytes", r.maxBytes)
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
