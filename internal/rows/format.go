package rows

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chainmail/internal/textio"
)

// Format is what a user states about a file. Each field is a flag of the import commands, and errors name these.
type Format struct {
	Key       string   // the name or the position of the key column, or the field of flat JSON Lines
	IsCSV     bool     // otherwise a file is CSV if there is a Key, and it does not begin with {
	Encoding  string   // "": UTF-8, or UTF-16 with a byte order mark
	Header    []string // the names of the columns of a file without a header
	Columns   []string // those that are read beside the key; none for all
	Null      []string // the words for no value
	Separator string   // "": it is found
	Decimal   string   // "point" or "comma", or that mark; "": each column must show it
}

// ErrFormat is matched by the errors of Format.Check.
var ErrFormat = errors.New("invalid option")

// Check returns an error if no file can have the format.
func (f Format) Check() error {
	_, isMark := decimalMarks[f.Decimal]
	switch {
	case f.Separator != "" && !slices.Contains(separators, f.separator()):
		return fmt.Errorf("%w: --separator is %q; write a comma, a semicolon, | or tab", ErrFormat, f.Separator)
	case f.Decimal != "" && !isMark:
		return fmt.Errorf("%w: --decimal is %q; write point or comma", ErrFormat, f.Decimal)
	case f.Encoding != "" && !textio.IsEncoding(f.Encoding):
		return fmt.Errorf("%w: --encoding is %q; write a name such as windows-1252, latin2 or shift_jis", ErrFormat, f.Encoding)
	case len(f.Header) > 0 && f.keyIn(f.Header) < 0:
		return fmt.Errorf("%w: name the column of the keys with --key; it must be one of --header", ErrFormat)
	}
	return nil
}

func (f Format) separator() string {
	if strings.EqualFold(f.Separator, "tab") || f.Separator == `\t` {
		return "\t"
	}
	return f.Separator
}

// separators returns those that the file may have.
func (f Format) separators() []string {
	if f.Separator == "" {
		return separators
	}
	return []string{f.separator()}
}

// needsCSV reports whether the format is one that only CSV has.
func (f Format) needsCSV() bool { return f.IsCSV || len(f.Header) > 0 || f.Separator != "" }

// keyPosition returns the number that Key is, or 0.
func (f Format) keyPosition() int {
	n, _ := strconv.Atoi(strings.TrimSpace(f.Key))
	return max(n, 0)
}

// keyIn returns the index of the key column among names, or -1. A name comes before a position.
func (f Format) keyIn(names []string) int {
	key := strings.TrimSpace(f.Key)
	if key == "" {
		key = keyColumn
	}
	at := slices.IndexFunc(names, func(name string) bool { return strings.TrimSpace(name) == key })
	if at < 0 {
		at = slices.IndexFunc(names, func(name string) bool { return isSameName(name, key) })
	}
	if at < 0 && f.keyPosition() <= len(names) {
		at = f.keyPosition() - 1
	}
	return at
}

// reads reports whether a column that is not the key's is read.
func (f Format) reads(name string) bool {
	return len(f.Columns) == 0 || slices.ContainsFunc(f.Columns, func(wanted string) bool { return isSameWords(wanted, name) })
}

// checkColumns returns an error unless each of Columns is among the names that a file has.
func (f Format) checkColumns(names []string) error {
	for _, wanted := range f.Columns {
		if !slices.ContainsFunc(names, func(name string) bool { return isSameWords(wanted, name) }) {
			return fmt.Errorf("--columns names %.100q, but the file has only %s", wanted, listCells(names))
		}
	}
	return nil
}
