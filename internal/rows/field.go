package rows

import (
	"fmt"
	"strings"

	"chainmail/internal/actors/schema"
)

// field is a column that a typed CSV file has, with what its cells show of their convention.
type field struct {
	column
	at         int    // index in CSV.Columns
	quotedName string // as JSON

	excluding [2]sample   // by convention, a cell that does not follow it
	ambiguous sample      // the first cell that has two meanings
	zoneless  occurrences // times without a zone
	valueless occurrences // cells such as NA
}

// sample is a cell. The zero value is none.
type sample struct {
	line int
	text string
}

func newField(c column, at int) *field { return &field{column: c, at: at, quotedName: quote(c.Name)} }

// observe checks a cell that is not empty, in a file with the given separator.
func (f *field) observe(cell sample, separator string) error {
	if f.Kind == schema.Text {
		return nil
	}
	r, err := readCell(f.Kind, cell.text)
	if err != nil {
		return fmt.Errorf("column %q has %.40q, which is %w", f.header, cell.text, err)
	}
	// Between commas, 1.234 is how programs write a fraction. Otherwise no export could be read back.
	isPlain := separator == "," && (f.Kind == schema.Number || f.Kind == schema.Integer) &&
		strings.Count(cell.text, ".") == 1 && !strings.Contains(cell.text, ",")
	if isPlain && r[pointOrMonthFirst] == "" {
		return fmt.Errorf("column %q has %.40q, which may be a fraction; write only the digits of an integer", f.header, cell.text)
	}
	for i, value := range r {
		if value == "" && f.excluding[i].line == 0 {
			f.excluding[i] = cell
		}
	}
	if a, b := f.excluding[0], f.excluding[1]; a.line > 0 && b.line > 0 {
		if a.line > b.line {
			a = b
		}
		return fmt.Errorf("column %q has %.40q, but %.40q in line %d; spell all in one way", f.header, cell.text, a.text, a.line)
	}
	if r[0] != r[1] && f.ambiguous.line == 0 && (!isPlain || f.Kind == schema.Integer) {
		f.ambiguous = cell
	}
	if f.Kind == schema.Time {
		if _, _, zone := splitTime(strings.TrimSpace(cell.text)); zone == "" {
			f.zoneless.add(cell.line)
		}
	}
	return nil
}

// checkSettled returns an error if a cell still has two meanings after all were observed.
func (f *field) checkSettled() error {
	if f.ambiguous.line == 0 || f.excluding != [2]sample{} {
		return nil
	}
	fix := "leave out thousands separators, or give one number another count of decimals than three"
	if f.Kind == schema.Time {
		fix = "write dates as YYYY-MM-DD"
	}
	r, _ := readCell(f.Kind, f.ambiguous.text) // observe has seen no error
	return fmt.Errorf("column %q has %.40q, which may be %s or %s, and no other row shows which; %s",
		f.header, f.ambiguous.text, r[0], r[1], fix)
}

// notes says what was assumed of the cells, for the user.
func (f *field) notes() (notes []string) {
	if f.zoneless.count > 0 {
		notes = append(notes, fmt.Sprintf("column %q has no time zone in %v; UTC is used", f.header, f.zoneless))
	}
	if f.valueless.count > 0 {
		notes = append(notes, fmt.Sprintf("column %q has NA or NULL in %v; that is read as an empty cell", f.header, f.valueless))
	}
	return notes
}

// convention returns the convention that all cells follow.
func (f *field) convention() convention {
	if f.excluding[pointOrMonthFirst].line > 0 {
		return commaOrDayFirst
	}
	return pointOrMonthFirst
}
