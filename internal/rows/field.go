package rows

import (
	"cmp"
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
	showing   [2]sample   // by convention, a number that is spelled in no other, such as 2,5 or 1.234.567
	doubtful  sample      // the first number that is spelled in both, such as 1,234
	zoneless  occurrences // times without a zone
	valueless occurrences // cells such as NA
}

// sample is a cell. The zero value is none.
type sample struct {
	line int
	text string
}

func newField(c column, at int) *field { return &field{column: c, at: at, quotedName: quote(c.Name)} }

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

// observe checks a cell that is not empty, in a file with the given separator.
func (f *field) observe(cell sample, separator string) error {
	if f.Kind == schema.Text {
		return nil
	}
	r, err := readCell(f.Kind, cell.text)
	if err != nil {
		return fmt.Errorf("column %q contains %.40q, which is %w", f.header, cell.text, err)
	}
	for i, value := range r {
		if earlier := f.excluding[1-i]; value == "" && earlier.line > 0 {
			return fmt.Errorf("column %q contains %.40q, but %.40q in line %d; use one format for all",
				f.header, cell.text, earlier.text, earlier.line)
		} else if value == "" {
			f.excluding[i] = cmp.Or(f.excluding[i], cell)
		}
	}
	// Between commas, 1.234 is how programs write a fraction. Otherwise no export could be read back.
	isPlain := separator == "," && f.Kind == schema.Number && !strings.Contains(cell.text, ",")
	if r[0] != r[1] && !isPlain {
		f.ambiguous = cmp.Or(f.ambiguous, cell)
	}
	if f.Kind == schema.Time {
		if _, _, zone := splitTime(strings.TrimSpace(cell.text)); zone == "" {
			f.zoneless.add(cell.line)
		}
	} else if r[0] != r[1] {
		f.observeMarks(cell, r)
	}
	return nil
}

// observeMarks notes what the points and commas of a number show. r has its readings.
func (f *field) observeMarks(cell sample, r readings) {
	if f.Kind == schema.Integer { // that 2,500 would be a fraction does not show that it is none
		r = readNumber(strings.TrimSpace(cell.text))
	}
	switch {
	case r[commaOrDayFirst] == "":
		f.showing[pointOrMonthFirst] = cmp.Or(f.showing[pointOrMonthFirst], cell)
	case r[pointOrMonthFirst] == "":
		f.showing[commaOrDayFirst] = cmp.Or(f.showing[commaOrDayFirst], cell)
	default:
		f.doubtful = cmp.Or(f.doubtful, cell)
	}
}

// usualSeparators has, by convention, what spreadsheets put between cells.
var usualSeparators = [...]string{",", ";"}

// checkSettled returns a cell that still has two meanings after all were observed, and the error for it.
// shown is like f.showing, for all columns of the file.
func (f *field) checkSettled(shown [2]sample, separator string) (sample, error) {
	const fixNumbers = "leave out thousands separators, or write one number with more or fewer than three decimals"
	if f.ambiguous.line > 0 && f.excluding == [2]sample{} {
		fix := fixNumbers
		if f.Kind == schema.Time {
			fix = "write dates as YYYY-MM-DD"
		}
		r, _ := readCell(f.Kind, f.ambiguous.text) // observe has seen no error
		return f.ambiguous, fmt.Errorf("column %q contains %.40q, which may be %s or %s, "+
			"and no other row shows which; %s",
			f.header, f.ambiguous.text, r[0], r[1], fix)
	}
	if f.doubtful.line == 0 || f.showing != [2]sample{} {
		return sample{}, nil
	}
	// Only the field's kind or the separator has chosen the convention, so the rest of the file must agree.
	// A wrong choice would be off by a factor of 1,000.
	assumed := f.convention()
	other := shown[1-assumed]
	isLikely := other.line == 0 && (shown[assumed].line > 0 || separator == usualSeparators[assumed])
	switch r := readNumber(strings.TrimSpace(f.doubtful.text)); {
	case isLikely:
		return sample{}, nil
	case f.Kind == schema.Integer:
		return f.doubtful, fmt.Errorf("column %q contains %.40q, which may be a fraction; "+
			"write only the digits of an integer",
			f.header, f.doubtful.text)
	default:
		return f.doubtful, fmt.Errorf("column %q contains %.40q, which may be %s or %s, "+
			"because line %d contains %.40q; %s",
			f.header, f.doubtful.text, r[0], r[1], other.line, other.text, fixNumbers)
	}
}

// notes says what was assumed of the cells, for the user.
func (f *field) notes() (notes []string) {
	if f.zoneless.count > 0 {
		notes = append(notes, fmt.Sprintf("column %q has no time zone in %v; UTC is used", f.header, f.zoneless))
	}
	if f.valueless.count > 0 {
		notes = append(notes, fmt.Sprintf("column %q contains NA or NULL in %v; that is read as an empty cell",
			f.header, f.valueless))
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
