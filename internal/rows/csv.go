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
	header    []string // the cells of the header, also those of columns that are left out
	positions []int    // of Columns in header
	width     int      // the number of cells in each row; 0 before the first row
	widthLine int      // the line of the first row
	notes     []string
	trimmed   occurrences // rows with spaces around cells
	repeats   occurrences // of the header
	rounded   occurrences // keys that match roundedNumber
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

// NewCSV reads a file for kv up to its header. name is the file name for error messages, and key names the
// key column.
func NewCSV(r io.Reader, name, key string) (*CSV, error) {
	c, err := openCSV(r, name, key, maxKVRecordBytes)
	if err != nil {
		return nil, err
	}
	// The key is the only name of which the wanted letter case is known. The others follow it.
	written := c.Columns[c.Key]
	if strings.TrimSpace(written) == strings.TrimSpace(key) || key != strings.ToLower(key) {
		return c, nil
	}
	c.notes = append(c.notes, fmt.Sprintf("the names of columns are put in lower case, like the key; "+
		"to keep them, name the key %q", written))
	for i := range c.header {
		c.header[i] = strings.ToLower(c.header[i])
	}
	return c, c.nameColumns(key)
}

// openCSV reads r up to its header. A record may have maxBytes.
func openCSV(r io.Reader, name, key string, maxBytes int) (*CSV, error) {
	start, err := io.ReadAll(io.LimitReader(r, maxStartBytes))
	if err != nil {
		return nil, err
	}
	whole := io.Reader(bytes.NewReader(start))
	if len(start) == maxStartBytes { // after its end, a terminal would wait for another one
		whole = io.MultiReader(whole, r)
	}
	h, err := findHeader(start, name, key)
	if err != nil {
		return nil, err
	}
	c := &CSV{records: newRecords(whole, name, h.separator, maxBytes)}
	for c.line < h.line {
		if c.header, err = c.next(); err != nil && !errors.Is(err, errQuote) {
			return nil, err
		}
	}
	if h.line > 1 {
		c.notes = append(c.notes, fmt.Sprintf("the header is in line %d; what is above it is skipped", h.line))
	}
	return c, c.nameColumns(key)
}

// nameColumns sets the columns from the header.
func (c *CSV) nameColumns(key string) error {
	names := c.header
	for names[len(names)-1] == "" && len(names) > 1 {
		names = names[:len(names)-1]
	}
	c.Columns = nil
	c.positions = nil
	isSeen := map[string]bool{}
	for i, name := range names {
		if isSeen[name] && name != "" {
			return textio.Errorf(c.lines.Name, c.line, "column %.100q occurs twice; rename one", name)
		}
		// One column needs no name, because pandas and R give none to their row labels.
		if !isSeen[name] {
			c.Columns = append(c.Columns, name)
			c.positions = append(c.positions, i)
		}
		isSeen[name] = true
	}
	c.Key = slices.IndexFunc(c.Columns, func(name string) bool { return strings.TrimSpace(name) == strings.TrimSpace(key) })
	if c.Key < 0 {
		c.Key = slices.IndexFunc(c.Columns, func(name string) bool { return isSameName(name, key) })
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
		default:
			if c.isTrimmed {
				c.trimmed.add(c.line)
			}
			cells, err := c.pickCells(all)
			if err == nil {
				c.observeKey(cells[c.Key])
			}
			return c.line, cells, err
		}
	}
}

// roundedNumber matches what a spreadsheet makes of an ID of 12 digits or more.
var roundedNumber = regexp.MustCompile(`^\d([.,]\d+)?E\+0?\d\d$`)

// observeKey keeps what Notes needs of the key of the current row.
func (c *CSV) observeKey(key string) {
	c.lastKey = sample{c.line, key}
	if roundedNumber.MatchString(key) {
		c.rounded.add(c.line)
	}
}

// isHeader reports whether a record repeats the header, as in files that were joined. A list of single
// words may well contain its own heading.
func (c *CSV) isHeader(all []string) bool {
	return len(c.Columns) > 1 && slices.EqualFunc(all, c.header, isSameName)
}

// pickCells returns those cells of a record that have a column. The others must be empty.
func (c *CSV) pickCells(all []string) ([]string, error) {
	const hint = "quote cells that contain the separator, and delete lines that are not rows"
	if c.width == 0 {
		c.width = len(all)
		c.widthLine = c.line
	}
	if needed := c.positions[len(c.positions)-1] + 1; len(all) < needed {
		return nil, textio.Errorf(c.lines.Name, c.line, "the row has too few cells: %d, and the header %d; %s", len(all), needed, hint)
	}
	cells := make([]string, len(c.positions))
	for i, at := range c.positions {
		cells[i] = all[at]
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
func (c *CSV) isExport() bool { return isSameName(c.Columns[c.Key], keyColumn) }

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
