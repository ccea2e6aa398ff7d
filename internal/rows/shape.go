package rows

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"chainmail/internal/textio"
)

// shape is how one separator divides the start of a CSV file.
type shape struct {
	header
	cells     []string // of the header, or of the first row if there is none
	isUniform bool     // all later rows have as many cells
}

// findHeaderByShape is like findHeader, if no name tells the header: the key is a position, or the header is
// stated. In that case, the result has the line 0.
func findHeaderByShape(start []byte, name string, f Format) (header, error) {
	var all []shape
	var readErr error
	for _, separator := range f.separators() {
		s, err := shapeOf(start, name, separator, len(f.Header) == 0)
		readErr = cmp.Or(readErr, err)
		if s.cells != nil {
			all = append(all, s)
		}
	}
	if len(all) == 0 {
		return header{}, missingHeader(name, f.Key, nil, 0, readErr)
	}
	slices.SortStableFunc(all, func(a, b shape) int { return len(b.cells) - len(a.cells) })
	widest := all[0]
	fitting := slices.DeleteFunc(all, func(s shape) bool {
		// A separator that the file does not have would make one cell of each row.
		isUnused := len(s.cells) == 1 && len(widest.cells) > 1
		return isUnused || len(s.cells) < len(f.Header) || len(f.Header) == 0 && f.keyIn(s.cells) < 0
	})
	if uniform := slices.DeleteFunc(slices.Clone(fitting), func(s shape) bool { return !s.isUniform }); len(uniform) > 0 {
		// With decimal commas, a comma fits too, but only by taking the header for a title.
		first := slices.MinFunc(uniform, func(a, b shape) int { return a.line - b.line }).line
		fitting = slices.DeleteFunc(uniform, func(s shape) bool { return s.line > first })
	}
	switch {
	case len(fitting) == 0 && len(f.Header) > 0:
		return header{}, textio.Errorf(name, widest.line, "the row has %d cells, but --header names %d columns",
			len(widest.cells), len(f.Header))
	case len(fitting) == 0:
		return header{}, textio.Errorf(name, widest.line, "no column %s in %s", f.Key, listCells(widest.cells))
	case len(fitting) > 1 && len(widest.cells) > 1:
		return header{}, fmt.Errorf("the cells of %s may be separated by %q or by %q; say which with --separator",
			name, fitting[0].separator, fitting[1].separator)
	case len(f.Header) > 0:
		return header{separator: fitting[0].separator}, nil
	}
	return fitting[0].header, nil
}

// shapeOf reads the start of a file. If that may have a title, the header is the first record with more than its
// first cell filled and more cells than the title, unless there is none.
func shapeOf(start []byte, name, separator string, mayHaveTitle bool) (s shape, _ error) {
	in := newRecords(bytes.NewReader(start), name, separator, maxKVRecordBytes)
	for in.lines.Number < maxHeaderLine {
		cells, err := in.next()
		names := countFilled(cells)
		isAlone := names == 1 && cells[0] != ""
		switch {
		case errors.Is(err, io.EOF):
			return s, nil
		case errors.Is(err, errQuote):
			s.isUniform = false
		case err != nil:
			return s, err
		case names == 0:
		case s.cells == nil || mayHaveTitle && s.isAlone && !isAlone && len(s.cells) < len(cells):
			h := header{separator: separator, line: in.line, names: names, isAlone: isAlone}
			s = shape{header: h, cells: cells, isUniform: true}
		case len(cells) != len(s.cells):
			s.isUniform = false
		}
	}
	return s, nil
}
