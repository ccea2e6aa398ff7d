package rows

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/disk"
	"chainmail/internal/textio"
	"chainmail/internal/transfer"
)

// Table reads a typed CSV file as JSON objects; see Layout. It reads the file twice, because the last row
// may be the one that shows what 1.234 or 01/02/2024 means in the first.
type Table struct {
	storage      disk.Scratch // a copy of the file
	in           *CSV         // the current pass
	fields       []*field
	isStateSplit bool // the layout has a column for each field of the state
	notes        []string
}

// NewTable reads and checks all of r, and calls progress with the number of rows so far. name is the file
// name for error messages. A file of TableWriter needs no f.Key. The key column also fills the field of its
// name, unless another column does. The caller must call Close.
func NewTable(r io.Reader, name string, f Format, l Layout, progress func(n int)) (*Table, error) {
	t := &Table{}
	copied := io.NewOffsetWriter(&t.storage, 0)
	err := t.open(io.TeeReader(r, copied), name, f)
	if err == nil {
		err = t.check(l, progress)
	}
	if err == nil {
		size, _ := copied.Seek(0, io.SeekCurrent) // cannot fail
		err = t.open(io.NewSectionReader(&t.storage, 0, size), name, f)
	}
	if err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// Next is like JSONLines.Next, for the object of the next row.
func (t *Table) Next(v any) (line int, err error) {
	line, cells, err := t.in.Next()
	if err != nil {
		return line, err
	}
	var outer, state []string
	hasState := false
	for _, f := range t.fields {
		value := ""
		if text, isFilled := t.textOf(f, cells); isFilled {
			r, _ := readCell(f.Kind, text) // check has seen no error
			value = r[f.convention()]
			hasState = hasState || f.isInState
		} else if f.IsNullable {
			value = "null"
		}
		switch {
		case value == "":
		case f.isInState:
			state = append(state, f.quotedName+":"+value)
		default:
			outer = append(outer, f.quotedName+":"+value)
		}
	}
	if hasState {
		outer = append(outer, `"state":{`+strings.Join(state, ",")+"}")
	} else if t.isStateSplit {
		outer = append(outer, `"state":{}`)
	}
	if err := codec.ReadJSON([]byte("{"+strings.Join(outer, ",")+"}"), v); err != nil {
		return line, textio.Errorf(t.in.lines.Name, line, "%w", err)
	}
	return line, nil
}

// Notes says what was skipped, changed or assumed in the whole file, for the user.
func (t *Table) Notes() []string { return t.notes }

// Close frees the storage.
func (t *Table) Close() { t.storage.Close() }

// open begins a pass over the file.
func (t *Table) open(r io.Reader, name string, f Format) (err error) {
	t.in, err = openCSV(r, name, f, maxRecordBytes)
	return err
}

// check is the first pass. It finds the field and the convention of each column.
func (t *Table) check(l Layout, progress func(n int)) error {
	name := t.in.lines.Name
	if err := t.matchColumns(l.columns()); err != nil {
		return textio.Errorf(name, t.in.line, "%w", err)
	}
	if faults := t.observeRows(progress); len(faults) > 0 {
		return faults
	}
	for _, f := range t.fields {
		if err := f.checkSettled(); err != nil {
			return textio.Errorf(name, f.ambiguous.line, "%w", err)
		}
		t.notes = append(t.notes, f.notes()...)
	}
	t.notes = append(t.in.Notes(), t.notes...)
	return nil
}

// observeRows shows each cell to its field, and returns the first fault of each bad row.
func (t *Table) observeRows(progress func(n int)) (faults transfer.Faults) {
	for n := 1; len(faults) < transfer.MaxFaults; n++ {
		line, cells, err := t.in.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil { // it may not be known where the next row begins
			return append(faults, err)
		}
		jsonBytes := 0
		for _, f := range t.fields {
			text, isFilled := t.textOf(f, cells)
			if !isFilled {
				continue
			}
			jsonBytes += f.jsonBytes(text)
			switch {
			case jsonBytes > host.MaxRowBytes:
				err = fmt.Errorf("as JSON, the row exceeds %d bytes", host.MaxRowBytes)
			case f.Kind == schema.Text || text == databaseNull:
				err = t.in.checkText(f.at, text)
			}
			if err == nil {
				err = f.observe(sample{line, text})
			}
			if err != nil {
				faults = append(faults, textio.Errorf(t.in.lines.Name, line, "%w", err))
				break
			}
		}
		progress(n)
	}
	return faults
}

// matchColumns sets the fields from the header.
func (t *Table) matchColumns(columns []column) error {
	t.isStateSplit = columns[len(columns)-1].isInState
	decimal := t.in.format.Decimal
	t.fields = []*field{newField(columns[0], t.in.Key, decimal)}
	columns = columns[1:]
	isMatched := func(c column) bool {
		return slices.ContainsFunc(t.fields, func(f *field) bool { return f.column == c })
	}
	var unknown []string
	for at, header := range t.in.Columns {
		header = t.unescape(header)
		found := findColumns(columns, header)
		switch {
		case at == t.in.Key:
		case header == "":
			t.notes = append(t.notes, "the column without a name is skipped")
		case len(found) == 0:
			unknown = append(unknown, header)
		case len(found) > 1:
			return fmt.Errorf("column %.100q could be any of the fields %q; spell it like one of them",
				header, headersOf(found))
		case isMatched(found[0]):
			return fmt.Errorf("two columns are for %q; delete one", found[0].header)
		default:
			f := newField(found[0], at, decimal)
			f.isExported = t.in.isExport() && t.in.separator == "," && decimal == ""
			t.fields = append(t.fields, f)
		}
	}
	if found := findColumns(columns, t.in.Columns[t.in.Key]); len(found) == 1 && !isMatched(found[0]) && !t.in.isExport() {
		t.fields = slices.Insert(t.fields, 1, newField(found[0], t.in.Key, decimal))
	}
	if len(unknown) > 0 && len(t.fields) <= 1 && len(t.in.format.Header) == 0 { // no name but perhaps the key's is known
		return fmt.Errorf("%w; if the file has no header, name its columns with --header", unknownColumns(unknown, columns))
	}
	if len(unknown) > 0 {
		return unknownColumns(unknown, columns)
	}
	missing := slices.DeleteFunc(slices.Clone(columns), func(c column) bool { return !c.isInState || isMatched(c) })
	t.notes = append(t.notes, missingColumns(missing)...)
	return nil
}

// noValue is what R, pandas, spreadsheets and databases write for a missing number or date.
var noValue = []string{"NA", "N/A", "#N/A", "n/a", "NULL", "null", "NaN", "nan", databaseNull}

// textOf returns the text for f in the current row, and reports whether it has any.
func (t *Table) textOf(f *field, cells []string) (text string, isFilled bool) {
	if t.in.isNull(f.at, cells[f.at]) {
		return "", false
	}
	text = t.unescape(cells[f.at])
	if f.Kind == schema.Text {
		return text, text != "" || t.in.isQuoted[t.in.positions[f.at]]
	}
	trimmed := strings.TrimSpace(text)
	if f.Kind != schema.JSON && slices.Contains(noValue, trimmed) {
		f.valueless.add(t.in.line)
		return "", false
	}
	return text, trimmed != ""
}

// unescape undoes what TableWriter does to formulas. In other files, each apostrophe is the user's.
func (t *Table) unescape(cell string) string {
	if strings.Contains(cell, "'") && t.in.isExport() {
		return unescapeFormulas(cell)
	}
	return cell
}
