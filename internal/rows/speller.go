package rows

import (
	"encoding/json/jsontext"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/internal/actors/schema"
	"chainmail/internal/textio"
)

// speller rewrites the fields of states in JSON Lines that are spelled as in a cell, such as "7" for an integer.
// It leaves any other value as it is, for a member to judge.
type speller struct {
	Format
	name    string
	columns []column
	fields  []*field          // by column; nil until a member has its name
	byName  map[string]*field // by the names of members that have a column
}

// maxSpelledNames bounds speller.byName, because a name has many spellings.
const maxSpelledNames = 1 << 12

func newSpeller(name string, f Format, state []schema.Column) *speller {
	s := &speller{Format: f, name: name, fields: make([]*field, len(state)), byName: map[string]*field{}}
	for _, c := range state {
		s.columns = append(s.columns, column{Column: c, header: c.Name, isInState: true})
	}
	return s
}

// fieldOf returns the field that a member fills, or nil unless there is exactly one.
func (s *speller) fieldOf(name string) *field {
	if f := s.byName[name]; f != nil {
		return f
	}
	found := findColumns(s.columns, name)
	if len(found) != 1 {
		return nil
	}
	i := slices.Index(s.columns, found[0])
	if s.fields[i] == nil {
		s.fields[i] = newField(found[0], i, s.Decimal)
	}
	if len(s.byName) < maxSpelledNames {
		s.byName[name] = s.fields[i]
	}
	return s.fields[i]
}

// respellState returns the state of an export's line. Unless a field is spelled otherwise, that is the same text.
func (s *speller) respellState(line int, state []byte) ([]byte, error) {
	o, _ := parseObject(state)
	hasChanged := false
	for i, m := range o {
		f := s.fieldOf(m.name)
		if f == nil {
			continue
		}
		value, err := s.respell(f, line, m.value)
		if err != nil {
			return nil, err
		}
		hasChanged = hasChanged || string(value) != string(m.value)
		o[i].value = value
	}
	if !hasChanged {
		return state, nil
	}
	return o.encode(), nil
}

// flatState returns the state in the members of a flat object. The key also fills the field of its name,
// unless another member does.
func (s *speller) flatState(line int, members object, keyAt int) (_ []byte, err error) {
	if len(s.columns) == 0 { // the state is a map, or has a JSON form of its own
		return slices.Delete(members, keyAt, keyAt+1).encode(), nil
	}
	var state object
	var unknown []string
	for i, m := range members {
		switch f := s.fieldOf(m.name); {
		case f == nil && i != keyAt:
			unknown = append(unknown, m.name)
		case f == nil:
		case i == keyAt && slices.ContainsFunc(members, func(x objectMember) bool { return x.name != m.name && s.fieldOf(x.name) == f }):
		case slices.ContainsFunc(state, func(x objectMember) bool { return x.name == f.Name }):
			return nil, fmt.Errorf("two names are for the field %q; read one of them with --columns", f.Name)
		default:
			m.name = f.Name
			m.value, err = s.respell(f, line, m.value)
			if err != nil {
				return nil, err
			}
			state = append(state, m)
		}
	}
	if len(unknown) > 0 {
		return nil, unknownColumns(unknown, s.columns)
	}
	return state.encode(), nil
}

// respell returns a value as a field takes it.
func (s *speller) respell(f *field, line int, value jsontext.Value) (jsontext.Value, error) {
	if f.Kind == schema.JSON {
		return value, nil
	}
	if s.isNull(value) {
		return jsontext.Value("null"), nil
	}
	value = unwrap(value)
	kind := value.Kind()
	isAsWanted := f.Kind == schema.Text && kind == '"' ||
		f.Kind == schema.Number && kind == '0' || f.Kind == schema.Time && new(time.Time).UnmarshalJSON(value) == nil
	if isAsWanted {
		return value, nil
	}
	text, isScalar := scalarText(value)
	switch trimmed := strings.TrimSpace(text); {
	case !isScalar || f.Kind == schema.Time && kind == '0': // a number could be seconds or milliseconds
		return value, nil
	case f.Kind == schema.Text:
		return jsontext.Value(quote(text)), nil
	case f.Kind == schema.Integer && kind == '0': // JSON has only the decimal point
		if whole := withoutFraction(text); whole != "" {
			return jsontext.Value(whole), nil
		}
		return value, nil
	case trimmed == "" || slices.Contains(noValue, trimmed):
		f.valueless.add(line)
		return jsontext.Value("null"), nil
	}
	if err := f.observe(sample{line, text}); err != nil {
		return nil, err
	}
	r, _ := readCell(f.Kind, text) // observe has seen no error
	return jsontext.Value(r[f.convention()]), nil
}

// finish returns the notes on a whole file, or the error for a value that still has two meanings.
func (s *speller) finish() (notes []string, _ error) {
	var missing []column
	for i, f := range s.fields {
		if f == nil {
			missing = append(missing, s.columns[i])
		} else if err := f.checkSettled(); err != nil {
			return nil, textio.Errorf(s.name, f.ambiguous.line, "%w", err)
		} else {
			notes = append(notes, f.notes()...)
		}
	}
	if s.Key != "" && len(s.byName) > 0 {
		notes = append(notes, missingColumns(missing)...)
	}
	return notes, nil
}

// hasGuessed reports whether a value may have been respelled before its field had shown the convention.
func (s *speller) hasGuessed() bool {
	return slices.ContainsFunc(s.fields, func(f *field) bool { return f != nil && f.ambiguous.line > 0 && !f.isStated })
}
