package rows

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"chainmail/internal/textio"
)

// CSV reads a table as people and spreadsheets save it. It refuses what could be read in two ways.
type CSV struct {
	Columns []string // their names, which differ; one may be ""
	Key     int      // index of the key column

	records
	format    Format
	header    []string // the cells of the header, also those of columns that are left out
	positions []int    // of Columns in header
	skipped   []int    // the positions of the columns that Format.Columns leaves out
	width     int      // the number of cells in each row; 0 before the first row
	widthLine int      // the line of the first row
	notes     []string
	trimmed   occurrences // rows with spaces around cells
	repeats   occurrences // of the header
	rounded   occurrences // keys that match roundedNumber
	escaped   occurrences // cells that match backslashEscape
	multiline occurrences // rows with line ends within cells
	converted occurrences // those of them whose line ends have become LF
	lastKey   sample      // of the row that Next has returned last
}

// occurrences counts the lines of one kind.
type occurrences struct{ first, count int }

func (o *occurrences) add(line int) {
	if o.count == 0 {
		o.first = line
	}
	o.count++
}

func (o occurrences) String() string {
	if o.count == 1 {
		return fmt.Sprintf("line %d", o.first)
	}
	return fmt.Sprintf("line %d and %d more", o.first, o.count-1)
}

// NewCSV reads a file for kv up to its header. name is the file name for error messages.
func NewCSV(r io.Reader, name string, f Format) (*CSV, error) {
	c, err := openCSV(r, name, f, maxKVRecordBytes)
	if err != nil {
		return nil, err
	}
	// The key is the only name of which the wanted letter case is known. The others follow it.
	written := c.Columns[c.Key]
	if strings.TrimSpace(written) == strings.TrimSpace(f.Key) || f.Key != strings.ToLower(f.Key) || !isSameName(written, f.Key) {
		return c, nil
	}
	c.notes = append(c.notes, fmt.Sprintf("the names of columns are put in lower case, like the key; "+
		"to keep them, name the key %q", written))
	for i := range c.header {
		c.header[i] = strings.ToLower(c.header[i])
	}
	return c, c.nameColumns()
}

// openCSV reads r up to its header. A record may have maxBytes.
func openCSV(r io.Reader, name string, f Format, maxBytes int) (*CSV, error) {
	start, err := io.ReadAll(io.LimitReader(r, maxStartBytes))
	if err != nil {
		return nil, err
	}
	whole := io.Reader(bytes.NewReader(start))
	if len(start) == maxStartBytes { // after its end, a terminal would wait for another one
		whole = io.MultiReader(whole, r)
	}
	find := findHeader
	if len(f.Header) > 0 || f.keyPosition() > 0 {
		find = findHeaderByShape
	}
	h, err := find(start, name, f)
	if err != nil {
		return nil, err
	}
	c := &CSV{records: newRecords(whole, name, h.separator, maxBytes), format: f, header: slices.Clone(f.Header)}
	for c.line < h.line {
		if c.header, err = c.next(); err != nil && !errors.Is(err, errQuote) {
			return nil, err
		}
	}
	if h.line > 1 {
		c.notes = append(c.notes, fmt.Sprintf("the header is in line %d; what is above it is skipped", h.line))
	}
	if h.line > 0 && f.keyPosition() > 0 { // without a header, the first row would be lost
		if at := f.keyIn(c.header) + 1; at != f.keyPosition() && f.keyPosition() <= len(c.header) {
			return nil, textio.Errorf(name, h.line, "--key %s may be that column, or column %d with that name; "+
				"if the file has no header, name the columns with --header", f.Key, at)
		}
		c.notes = append(c.notes, fmt.Sprintf("line %d names the columns, and the keys are in column %d; if the file has no "+
			"header, name them with --header", h.line, f.keyIn(c.header)+1))
	}
	return c, c.nameColumns()
}

// nameColumns sets the columns from the header.
func (c *CSV) nameColumns() error {
	names, keyAt := c.header, c.format.keyIn(c.header)
	for names[len(names)-1] == "" && len(names) > keyAt+1 {
		names = names[:len(names)-1]
	}
	if err := c.format.checkColumns(names); err != nil {
		return textio.Errorf(c.lines.Name, max(c.line, 1), "%w", err)
	}
	c.Columns = nil
	c.positions = nil
	c.skipped = nil
	isSeen := map[string]bool{}
	for i, name := range names {
		switch {
		case i == keyAt:
			c.Key = len(c.Columns)
		case !c.format.reads(name) && !slices.Contains(metadataColumns, name):
			c.skipped = append(c.skipped, i)
			continue
		case name == "" && (isSeen[name] || names[keyAt] == ""):
			continue // only one column needs no name, because pandas and R give none to their row labels
		}
		if isSeen[name] {
			return textio.Errorf(c.lines.Name, max(c.line, 1), "column %.100q occurs twice; rename one, "+
				"or read only the others with --columns", name)
		}
		c.Columns = append(c.Columns, name)
		c.positions = append(c.positions, i)
		isSeen[name] = true
	}
	return nil
}

// Next returns the next row, with a cell for each column, and the line where it begins. After the last
// row it returns io.EOF.
func (c *CSV) Next() (line int, cells []string, err error) {
	for {
		all, err := c.next()
		switch {
		case err != nil:
			return 0, nil, err
		case countFilled(all) == 0:
		case c.isHeader(all):
			c.repeats.add(c.line)
		case c.width == 0 && c.resemblesStatedHeader(all):
			return 0, nil, textio.Errorf(c.lines.Name, c.line, "%s seems to be a header; --header is for a file without "+
				"one, so leave that out, or delete the line", listCells(all))
		default:
			cells, err := c.pickCells(all)
			if err == nil {
				err = c.observeRow(cells)
			}
			return c.line, cells, err
		}
	}
}

// roundedNumber matches what a spreadsheet makes of an ID of 12 digits or more.
var roundedNumber = regexp.MustCompile(`^\d([.,]\d+)?E\+0?\d\d$`)

// observeRow keeps what Notes needs of the current row.
func (c *CSV) observeRow(cells []string) error {
	key := cells[c.Key]
	if c.isNull(c.Key, key) {
		return textio.Errorf(c.lines.Name, c.line, "the key is %s, which stands for no value", key)
	}
	c.lastKey = sample{c.line, key}
	if roundedNumber.MatchString(key) {
		c.rounded.add(c.line)
	}
	if c.isTrimmed {
		c.trimmed.add(c.line)
	}
	if c.isConverted {
		c.converted.add(c.line)
	} else if c.lines.Number > c.line && !c.isExport() {
		c.multiline.add(c.line)
	}
	return nil
}

// databaseNull is what MySQL and the text format of PostgreSQL write for no value.
const databaseNull = `\N`

// backslashEscape matches how they write a backslash, a tab or a line end within a text.
var backslashEscape = regexp.MustCompile(`\\[\\nrt]`)

// isNull reports whether the user has said that the cell of a column in the current row stands for no value.
func (c *CSV) isNull(column int, cell string) bool {
	return slices.Contains(c.format.Null, cell) && !c.isQuoted[c.positions[column]]
}

// checkText returns an error if the cell of a column in the current row may not be meant as the text that it is.
func (c *CSV) checkText(column int, cell string) error {
	if !strings.Contains(cell, `\`) || c.isQuoted[c.positions[column]] {
		return nil
	}
	hasTabs, hasNull := c.separator == "\t", slices.Contains(c.format.Null, databaseNull)
	switch {
	case cell == databaseNull && (len(c.format.Null) > 0 || c.isExport()): // exports before 0.7.0 did not quote it
		c.escaped.add(c.line)
	case cell == databaseNull:
		return fmt.Errorf(`column %q contains \N, which databases write for no value; if that is meant, add --null '\N', `+
			"and otherwise quote the cell", c.Columns[column])
	case !backslashEscape.MatchString(cell) || c.isExport():
	case hasTabs && hasNull:
		return fmt.Errorf("column %q contains %.40q, in which a database may have escaped a character; "+
			"export the table as CSV, as with COPY ... (FORMAT csv, HEADER)", c.Columns[column], cell)
	case hasTabs || hasNull:
		c.escaped.add(c.line)
	}
	return nil
}

// isHeader reports whether a record repeats the header, as in files that were joined. A list of single
// words may well contain its own heading.
func (c *CSV) isHeader(all []string) bool {
	return len(c.Columns)+len(c.skipped) > 1 && slices.EqualFunc(all, c.header, isSameName)
}

// resemblesStatedHeader reports whether any cell of a record equals its column's name in Format.Header.
func (c *CSV) resemblesStatedHeader(all []string) bool {
	for i, name := range c.format.Header[:min(len(c.format.Header), len(all))] {
		if name != "" && isSameName(name, all[i]) {
			return true
		}
	}
	return false
}

// pickCells returns those cells of a record that have a column. The others must be empty.
func (c *CSV) pickCells(all []string) ([]string, error) {
	const hint = "quote cells that contain the separator, and delete lines that are not rows"
	if c.width == 0 {
		c.width = len(all)
		c.widthLine = c.line
	}
	needed := c.positions[len(c.positions)-1] + 1
	if len(c.skipped) > 0 {
		needed = max(needed, slices.Max(c.skipped)+1)
	}
	if len(all) < needed {
		return nil, textio.Errorf(c.lines.Name, c.line, "the row has too few cells: %d, and the header %d; %s", len(all), needed, hint)
	}
	cells := make([]string, len(c.positions))
	for i, at := range c.positions {
		cells[i] = all[at]
		all[at] = ""
	}
	for _, at := range c.skipped {
		all[at] = ""
	}
	if at := slices.IndexFunc(all, func(cell string) bool { return cell != "" }); at >= 0 {
		return nil, textio.Errorf(c.lines.Name, c.line,
			"cell %d contains %.40q, but the header has no name for it; name it, or %s",
			at+1, all[at], hint)
	}
	// Even a spare cell that is empty may have been pushed there by a separator within a value.
	if len(all) != c.width {
		return nil, textio.Errorf(c.lines.Name, c.line, "the row has %d cells, and line %d has %d; %s", len(all), c.widthLine, c.width, hint)
	}
	return cells, nil
}

// isExport reports whether TableWriter has written the file.
func (c *CSV) isExport() bool {
	return len(c.format.Header) == 0 && isSameName(c.Columns[c.Key], keyColumn)
}

// totalLabel matches what spreadsheets call a row of sums. It may also be a real key, so the row is not skipped.
var totalLabel = regexp.MustCompile(`(?i)^((grand |sub)?totals?|sum|summe|(ins)?gesamt(ergebnis)?):?$`)

// Notes says what was skipped or changed so far, for the user. Empty rows and columns are not worth a note.
func (c *CSV) Notes() []string {
	notes := slices.Clone(c.notes)
	if c.repeats.count > 0 {
		notes = append(notes, fmt.Sprintf("a repeat of the header is skipped in %v", c.repeats))
	}
	if c.trimmed.count > 0 {
		notes = append(notes, fmt.Sprintf("spaces around cells are removed in %v; to keep them, quote the cells", c.trimmed))
	}
	if c.converted.count > 0 {
		notes = append(notes, fmt.Sprintf("line ends within cells are those of the file in %v, and have become LF", c.converted))
	}
	if c.multiline.count > 0 {
		notes = append(notes, fmt.Sprintf("a cell contains a line end in %v", c.multiline))
	}
	if c.escaped.count > 0 {
		notes = append(notes, fmt.Sprintf(`backslashes are stored as they are, also in \n and \N, in %v`, c.escaped))
	}
	if c.rounded.count > 0 {
		notes = append(notes, fmt.Sprintf("the key in %v looks like a number that a spreadsheet has rounded; "+
			"if so, open the original with that column as text", c.rounded))
	}
	if totalLabel.MatchString(c.lastKey.text) {
		notes = append(notes, fmt.Sprintf("line %d is read as a row with the key %q; if it has sums, delete it",
			c.lastKey.line, c.lastKey.text))
	}
	return notes
}
