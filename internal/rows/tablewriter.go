package rows

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"chainmail/internal/actors/schema"
)

// TableWriter writes a typed CSV file, from which Table reads the same values again. No text in it runs as
// a formula, unless the layout says so. It does not use encoding/csv, which cannot tell an empty string from an empty cell.
type TableWriter struct {
	out         *bufio.Writer
	columns     []column
	isUnguarded bool
}

// NewTableWriter returns a writer that has written the header. The caller must call Flush at the end.
func NewTableWriter(w io.Writer, l Layout) *TableWriter {
	t := &TableWriter{bufio.NewWriter(w), l.columns(), l.IsUnguarded}
	var cells []string
	for _, c := range t.columns {
		cells = append(cells, t.textCell(c.header))
	}
	t.out.WriteString(strings.Join(cells, ",") + "\n") // an error stays, for Flush
	return t
}

// Write writes a JSON object as a row. It fails if the layout has no place for one of its values.
func (t *TableWriter) Write(object []byte) error {
	var outer, state map[string]json.RawMessage
	if err := json.Unmarshal(object, &outer); err != nil {
		return err
	}
	if text := outer["state"]; text != nil && t.columns[len(t.columns)-1].isInState {
		if json.Unmarshal(text, &state) != nil || state == nil {
			return fmt.Errorf("the state %.40s is not an object, so it has no columns", text)
		}
		delete(outer, "state")
	}
	cells := make([]string, len(t.columns))
	for i, c := range t.columns {
		members := outer
		if c.isInState {
			members = state
		}
		var fits bool
		if cells[i], fits = t.formatCell(c.Column, members[c.Name]); !fits {
			return fmt.Errorf("%.40s does not fit the column %q, which has the kind %s", members[c.Name], c.header, c.Kind)
		}
		delete(members, c.Name)
	}
	if len(outer)+len(state) > 0 {
		return fmt.Errorf("there is no column for %.40q", slices.AppendSeq(slices.Sorted(maps.Keys(outer)), maps.Keys(state)))
	}
	// A record that ends with LF keeps the line ends within its cells; see records.
	_, err := t.out.WriteString(strings.Join(cells, ",") + "\n")
	return err
}

// Flush writes what is still buffered.
func (t *TableWriter) Flush() error { return t.out.Flush() }

// formatCell returns the cell for a value, which is nil if it is absent, and reports whether it is read back
// equal.
func (t *TableWriter) formatCell(c schema.Column, value json.RawMessage) (cell string, fits bool) {
	isNull := string(value) == "null"
	switch {
	case value == nil || isNull && c.IsNullable:
		return "", true
	case c.Kind == schema.Text:
		err := json.Unmarshal(value, &cell)
		return t.textCell(cell), err == nil && !isNull
	case c.Kind == schema.JSON:
		return t.textCell(string(value)), true
	}
	cell = strings.Trim(string(value), `"`)
	r, err := readCell(c.Kind, cell)
	return cell, err == nil && r[pointOrMonthFirst] == string(value)
}

// textCell returns the cell for a text.
func (t *TableWriter) textCell(text string) string {
	if !t.isUnguarded {
		text = escapeFormulas(text)
	}
	if text != "" && text == strings.TrimSpace(text) && !strings.ContainsAny(text, "\\\",;\t|\r\n"+byteOrderMark) {
		return text
	}
	return `"` + strings.ReplaceAll(text, `"`, `""`) + `"`
}
