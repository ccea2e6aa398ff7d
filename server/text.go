package server

import (
	"io"
	"text/tabwriter"

	"chainmail/server/internal/escape"
)

// Keys and errors are printed escaped, because they may contain terminal control sequences.

// oneLine makes s safe to print on one line of a terminal. It escapes every character that is not
// printable, including line breaks and tabs.
func oneLine(s string) string { return escape.Unprintable(s, "") }

// truncate shortens s to at most width characters, and marks the cut with an ellipsis.
func truncate(s string, width int) string {
	if r := []rune(s); len(r) > width {
		return string(r[:width-1]) + "…"
	}
	return s
}

// maxCellWidth is the maximum number of characters of a value that a table shows.
const maxCellWidth = 80

// printable is a writer that keeps terminal control sequences out of tables. It escapes
// unprintable characters, except for the line breaks and tabs that separate the cells.
type printable struct{ io.Writer }

func (p printable) Write(b []byte) (int, error) {
	if _, err := io.WriteString(p.Writer, escape.Unprintable(string(b), "\n\t")); err != nil {
		return 0, err
	}
	return len(b), nil
}

// printableJSON is like printable, for a json.Encoder, which writes whole values.
type printableJSON struct{ io.Writer }

func (p printableJSON) Write(b []byte) (int, error) {
	if _, err := p.Writer.Write(escape.JSON(b)); err != nil {
		return 0, err
	}
	return len(b), nil
}

// writeTable prints the tab-separated rows that f writes as a table with aligned columns.
func writeTable(out io.Writer, f func(w io.Writer)) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	f(printable{w})
	return w.Flush()
}
