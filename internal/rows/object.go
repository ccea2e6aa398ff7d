package rows

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"chainmail/internal/textio"
)

// object is a JSON object, with its members in their order.
type object []objectMember

type objectMember struct {
	name  string
	value jsontext.Value
}

// parseObject returns the members of a valid JSON text, and reports whether that is an object.
func parseObject(text []byte) (o object, isObject bool) {
	d := jsontext.NewDecoder(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true))
	if first, _ := d.ReadToken(); first.Kind() != '{' {
		return nil, false
	}
	for d.PeekKind() == '"' {
		token, _ := d.ReadToken()
		name := token.String()
		value, err := d.ReadValue()
		if err != nil {
			return nil, false
		}
		end := d.InputOffset()
		o = append(o, objectMember{name, text[end-int64(len(value)) : end]})
	}
	return o, true
}

func (o object) encode() []byte {
	text := []byte{'{'}
	for i, m := range o {
		if i > 0 {
			text = append(text, ',')
		}
		text = append(append(append(text, quote(m.name)...), ':'), m.value...)
	}
	return append(text, '}')
}

func (o object) names() (names []string) {
	for _, m := range o {
		names = append(names, m.name)
	}
	return names
}

// wrappers are the names under which mongoexport writes an ID, a time or a number.
var wrappers = []string{"$oid", "$date", "$numberInt", "$numberLong", "$numberDouble", "$numberDecimal"}

// unwrap returns the value in a wrapper, or else its argument. A wrapped number becomes a number of JSON, so
// that its point is never taken for a thousands separator.
func unwrap(value jsontext.Value) jsontext.Value {
	if value.Kind() != '{' {
		return value
	}
	o, _ := parseObject(value)
	if len(o) != 1 || !slices.Contains(wrappers, o[0].name) {
		return value
	}
	text, _ := scalarText(o[0].value)
	isCanonicalDate := o[0].name == "$date" && o[0].value.Kind() == '{' // it wraps the Unix time in milliseconds
	if ms, err := strconv.ParseInt(text, 10, 64); err == nil && isCanonicalDate {
		return jsontext.Value(quote(time.UnixMilli(ms).UTC().Format(time.RFC3339Nano)))
	}
	if number := jsontext.Value(text); strings.HasPrefix(o[0].name, "$number") && number.IsValid() && number.Kind() == '0' {
		return number
	}
	return unwrap(o[0].value)
}

// scalarText returns the text of a string, a number or a boolean, and reports whether the value is one.
func scalarText(value jsontext.Value) (text string, isScalar bool) {
	switch value = unwrap(value); value.Kind() {
	case '"':
		b, err := jsontext.AppendUnquote(nil, value)
		return string(b), err == nil
	case '0', 't', 'f':
		return string(value), true
	}
	return "", false
}

// isNull reports whether the user has said that a value stands for none.
func (f Format) isNull(value jsontext.Value) bool {
	if len(f.Null) == 0 {
		return false
	}
	text, isScalar := scalarText(value)
	return isScalar && slices.Contains(f.Null, text)
}

// flatReader reads JSON Lines in which each object has its key among its fields.
type flatReader struct {
	Format
	in      *JSONLines
	name    string
	missing map[string]bool // those of Columns that no object has had so far
	first   []string        // the names of the first object
}

func newFlatReader(in *JSONLines, f Format) *flatReader {
	r := &flatReader{Format: f, in: in, name: in.feed.lines.Name, missing: map[string]bool{}}
	for _, name := range f.Columns {
		r.missing[name] = true
	}
	return r
}

// next returns the next object with only the members that are read, and the index of its key among them.
func (r *flatReader) next() (line int, o object, keyAt int, err error) {
	var text json.RawMessage
	if line, err = r.in.Next(&text); err != nil {
		if len(r.missing) > 0 && r.first != nil && errors.Is(err, io.EOF) {
			err = fmt.Errorf("%s: %w", r.name, Format{Columns: slices.Sorted(maps.Keys(r.missing))}.checkColumns(r.first))
		}
		return line, nil, 0, err
	}
	all, _ := parseObject(text)
	names := all.names()
	if r.first == nil {
		r.first = names
	}
	at := r.keyIn(names)
	if at < 0 || r.keyPosition() > 0 && !isSameName(names[at], r.Key) { // the order of members means nothing
		return line, nil, 0, textio.Errorf(r.name, line, "no field %q in %s; name another with --key", r.Key, listCells(names))
	}
	for i, m := range all {
		maps.DeleteFunc(r.missing, func(wanted string, _ bool) bool { return isSameWords(wanted, m.name) })
		if i == at {
			keyAt = len(o)
		} else if !r.reads(m.name) {
			continue
		}
		if r.isNull(m.value) {
			m.value = jsontext.Value("null")
		}
		o = append(o, m)
	}
	return line, o, keyAt, nil
}

// keyOf returns the name of the key in a member.
func keyOf(m objectMember) (string, error) {
	key, isScalar := scalarText(m.value)
	if !isScalar {
		return "", fmt.Errorf("the key %q is %.40s; it must be a string or a number", m.name, m.value)
	}
	if unwrap(m.value).Kind() == '0' && withoutFraction(key) != "" { // pandas writes 7.0 if a column has a gap
		key = withoutFraction(key)
	}
	return key, nil
}

// spelledTime is a time that JSON may spell as a cell does, if it has a zone and only one reading.
type spelledTime struct{ time.Time }

func (t *spelledTime) UnmarshalJSON(value []byte) error {
	err := t.Time.UnmarshalJSON(value)
	if err == nil {
		return nil
	}
	if instant, ok := ParseInstant(strings.Trim(string(value), `"`)); ok {
		t.Time = instant
		return nil
	}
	return err
}
