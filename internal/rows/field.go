package rows

import (
	"cmp"
	"encoding/json/jsontext"
	"fmt"
	"slices"
	"strings"

	"chainmail/internal/actors/schema"
)

// field is a column that a file has, with what its cells show of their convention. Nothing else decides that: a
// wrong guess would be off by a factor of 1,000, or by months.
type field struct {
	column
	at         int    // index in CSV.Columns
	quotedName string // as JSON

	isStated bool // the user has named the decimal mark
	stated   convention
	// isExported is set if TableWriter has written the file. A spreadsheet may have saved it since.
	isExported bool

	excluding [2]sample   // by convention, a cell that does not follow it
	ambiguous sample      // the first cell that is spelled in both conventions, such as 1,234
	isShown   bool        // a cell is spelled in only one, such as 2,5 or 1.234.567
	zoneless  occurrences // times without a zone
	valueless occurrences // cells such as NA
}

// sample is a cell. The zero value is none.
type sample struct {
	line int
	text string
}

// decimalMarks has the convention for each value of Format.Decimal.
var decimalMarks = map[string]convention{".": pointOrMonthFirst, "point": pointOrMonthFirst, ",": commaOrDayFirst, "comma": commaOrDayFirst}

// newField returns the field of a column. decimal is Format.Decimal.
func newField(c column, at int, decimal string) *field {
	f := &field{column: c, at: at, quotedName: quote(c.Name)}
	if c.Kind != schema.Time {
		f.stated, f.isStated = decimalMarks[decimal]
	}
	return f
}

// jsonBytes estimates the size of a cell in JSON from below, without converting it.
func (f *field) jsonBytes(text string) int {
	size := len(text)
	for i := 0; f.Kind == schema.Text && i < len(text); i++ {
		if c := text[i]; c < '\b' || c == '\v' || c > '\r' && c < ' ' || c == '<' || c == '>' || c == '&' {
			size += len(`\u0000`) - 1
		}
	}
	return size
}

// observe checks a cell that is not empty.
func (f *field) observe(cell sample) error {
	if f.Kind == schema.Text {
		return nil
	}
	r, err := readCell(f.Kind, cell.text)
	if err != nil {
		return fmt.Errorf("column %q contains %.40q, which is %w", f.header, cell.text, err)
	}
	if f.isExported && f.Kind == schema.Number && jsontext.Value(cell.text).IsValid() && r[0] != r[1] {
		r[commaOrDayFirst] = "" // it is spelled as TableWriter does
	}
	if f.isStated && r[f.stated] == "" {
		return fmt.Errorf("column %q contains %.40q, which is no %s with a decimal %s; see --decimal",
			f.header, cell.text, f.Kind, [...]string{"point", "comma"}[f.stated])
	}
	for i, value := range r {
		if earlier := f.excluding[1-i]; value == "" && earlier.line > 0 {
			return fmt.Errorf("column %q contains %.40q, but %.40q in line %d; use one format for all",
				f.header, cell.text, earlier.text, earlier.line)
		} else if value == "" {
			f.excluding[i] = cmp.Or(f.excluding[i], cell)
		}
	}
	switch spelled := f.spellings(cell.text, r); {
	case spelled[0] == spelled[1]:
	case slices.Contains(spelled[:], ""):
		f.isShown = true
	default:
		f.ambiguous = cmp.Or(f.ambiguous, cell)
	}
	if f.Kind == schema.Time {
		if _, _, zone := splitTime(strings.TrimSpace(cell.text)); zone == "" {
			f.zoneless.add(cell.line)
		}
	}
	return nil
}

// spellings is like the readings r of a cell, but includes fractions for an integer. That 2,500 would be a
// fraction does not show that it is none.
func (f *field) spellings(text string, r readings) readings {
	if f.Kind == schema.Integer {
		return readNumber(strings.TrimSpace(text))
	}
	return r
}

// checkSettled returns an error if f.ambiguous still has two meanings after all cells were observed.
func (f *field) checkSettled() error {
	if f.ambiguous.line == 0 || f.isShown || f.isStated {
		return nil
	}
	fix := "say which with --decimal point or --decimal comma"
	if f.Kind == schema.Time {
		fix = "write dates as YYYY-MM-DD"
	}
	r, _ := readCell(f.Kind, f.ambiguous.text) // observe has seen no error
	r = f.spellings(f.ambiguous.text, r)
	return fmt.Errorf("column %q contains %.40q, which may be %s or %s, and no other row shows which; %s",
		f.header, f.ambiguous.text, r[0], r[1], fix)
}

// notes says what was assumed of the cells, for the user.
func (f *field) notes() (notes []string) {
	if f.zoneless.count > 0 {
		notes = append(notes, fmt.Sprintf("column %q has no time zone in %v; UTC is used", f.header, f.zoneless))
	}
	if f.valueless.count > 0 {
		notes = append(notes, fmt.Sprintf(`column %q contains a word such as NA, NULL or \N in %v; that is read as an empty cell`,
			f.header, f.valueless))
	}
	return notes
}

// convention returns the convention that all cells follow.
func (f *field) convention() convention {
	switch {
	case f.isStated:
		return f.stated
	case f.excluding[pointOrMonthFirst].line > 0:
		return commaOrDayFirst
	}
	return pointOrMonthFirst
}
