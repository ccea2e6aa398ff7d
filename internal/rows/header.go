package rows

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"chainmail/internal/textio"
)

// A header must begin within maxHeaderLine lines, and end within maxStartBytes.
const (
	maxHeaderLine = 100
	maxStartBytes = 2 * maxKVRecordBytes
)

// separators are those that CSV files may have. If several fit equally well, the first is taken.
var separators = []string{",", ";", "\t", "|"}

// header is a record that may be the header of a CSV file.
type header struct {
	separator string
	line      int
	names     int // cells that are not empty
	above     int // the most such cells in a record above it
	// isAlone is set if only its first cell is filled. It may then be a title, as is "City" above the
	// columns city and area.
	isAlone bool
}

// compareHeaders sorts the most likely header first.
func compareHeaders(a, b header) int {
	switch {
	case a.isAlone == b.isAlone:
		return cmp.Or(a.line-b.line, b.names-a.names)
	case a.isAlone:
		return 1
	}
	return -1
}

// findHeader returns the header in the start of a CSV file: the first record with a cell that names the key
// column. That also tells the separator.
func findHeader(start []byte, name string, f Format) (header, error) {
	key := cmp.Or(f.Key, keyColumn)
	var found []header
	var first []string // the first record with the most cells, for the error
	var firstLine int
	var readErr error
	for _, separator := range f.separators() {
		in := newRecords(bytes.NewReader(start), name, separator, maxKVRecordBytes)
		for above := 0; in.lines.Number < maxHeaderLine; {
			cells, err := in.next()
			if errors.Is(err, errQuote) { // it is a title, or has another separator
				continue
			}
			if err != nil {
				readErr = cmp.Or(readErr, err)
				break
			}
			names := countFilled(cells)
			if names > 0 && (first == nil || in.line == firstLine && len(cells) > len(first)) {
				first = cells
				firstLine = in.line
			}
			if slices.ContainsFunc(cells, func(cell string) bool { return strings.TrimSpace(cell) != "" && isSameName(cell, key) }) {
				found = append(found, header{separator, in.line, names, above, names == 1 && cells[0] != ""})
			}
			above = max(above, names)
		}
	}
	if len(found) == 0 {
		return header{}, missingHeader(name, key, first, firstLine, readErr)
	}
	h := slices.MinFunc(found, compareHeaders)
	if h.above >= h.names { // it may be data that has the name of the key as a value
		return h, textio.Errorf(name, firstLine, "no column %q in %s; line %d has one: if that is the header, "+
			"delete the title above it", key, listCells(first), h.line)
	}
	return h, nil
}

// missingHeader returns the error for a file without the key column. first is its first record, if any.
func missingHeader(name, key string, first []string, line int, readErr error) error {
	hint := "; name another with --key, also by its position, or name the columns of a file without a header with --header"
	switch {
	case first == nil && (readErr == nil || errors.Is(readErr, io.EOF)):
		return fmt.Errorf("%s has no header; it is empty, or has quotes in the middle of cells", name)
	case first == nil:
		return readErr
	case strings.Contains(strings.Join(first, ""), "\x00"):
		return textio.Errorf(name, line, "the file is binary, or UTF-16 without a byte order mark; save it as CSV in UTF-8, "+
			"or add --encoding utf-16le")
	case key == keyColumn:
		hint = "; name the column of the keys with --key"
	case strings.HasPrefix(first[0], "{"):
		hint = "; for a file of JSON objects, leave out the flags of CSV"
	case len(first) == 1:
		hint = "; the separator must be a comma, semicolon, tab or |"
	}
	err := textio.Errorf(name, line, "no column %q in %s%s", key, listCells(first), hint)
	if readErr != nil && !errors.Is(readErr, io.EOF) {
		return fmt.Errorf("%w; reading on for a header: %w", err, readErr)
	}
	return err
}

// listCells quotes the first cells of a record, for a message.
func listCells(cells []string) string {
	const maxListed = 30
	return fmt.Sprintf("%.40q", cells[:min(len(cells), maxListed)])
}

func isSameName(a, b string) bool {
	return strings.EqualFold(strings.TrimSpace(a), strings.TrimSpace(b))
}
