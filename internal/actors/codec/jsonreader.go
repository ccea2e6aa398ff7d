package codec

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"math/big"
	"reflect"
	"regexp"
	"strings"
)

// JSONReader reads the JSON that users send, without the lossy defaults of encoding/json. It refuses unknown
// fields, a name twice in an object, surplus elements of an array, and halves of surrogate pairs. It keeps
// large integers exact.
type JSONReader struct {
	*json.Decoder
	// Admit gets the valid text of each value, and may refuse it before it is decoded. If it is nil, a value may
	// have MaxDecodedBytes.
	Admit func(text []byte) error
}

// NewJSONReader returns a reader of the values in r, which must be valid UTF-8; see package textio.
func NewJSONReader(r io.Reader) JSONReader { return JSONReader{Decoder: json.NewDecoder(r)} }

// Decode reads the next value into v. A number in an interface becomes a float64, unless it is an
// integer of 2^53 or more. That becomes an int64, or a *big.Int if it does not fit.
func (r JSONReader) Decode(v any) error { return r.Decoder.Decode(&strictTarget{v, r.Admit}) }

// strictTarget gets the text of a value from a json.Decoder, without a copy.
type strictTarget struct {
	v     any
	admit func(text []byte) error
}

func (s *strictTarget) UnmarshalJSON(text []byte) (err error) {
	if s.admit != nil {
		err = s.admit(text)
	} else {
		err = checkJSONSize(text, s.v)
	}
	if err != nil {
		return err
	}
	return decodeStrict(text, s.v)
}

// decodeStrict decodes one valid JSON value, without spaces around it.
func decodeStrict(text []byte, v any) error {
	t := reflect.TypeOf(v)
	if err := checkJSON(text, t); err != nil {
		return err
	}
	// These need no options of a Decoder, which costs more than a scalar, and would copy a json.RawMessage twice.
	if t = decodedAs(t); t == nil || t.Kind() <= reflect.Float64 || t.Kind() == reflect.String {
		return json.Unmarshal(text, v)
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	return decodeExact(d, v)
}

var longInteger = regexp.MustCompile(`[0-9]{16}`)

// UnmarshalMessage is like c.Unmarshal, but JSON keeps a large integer in an interface exact, as
// JSONReader does. A page needs none of this, because its annotation has the integer.
func UnmarshalMessage(c Codec, body []byte, v any) error {
	if c != JSON || !mayBeDeep(c, reflect.TypeOf(v)) || !longInteger.Match(body) || !json.Valid(body) {
		return c.Unmarshal(body, v)
	}
	return decodeExact(json.NewDecoder(bytes.NewReader(body)), v)
}

func decodeExact(d *json.Decoder, v any) error {
	d.UseNumber()
	if err := d.Decode(v); err != nil || !mayBeDeep(JSON, reflect.TypeOf(v)) {
		return err
	}
	return convertNumbers(reflect.ValueOf(v))
}

// convertNumbers replaces each json.Number that the decoder has put into an interface within v.
func convertNumbers(v reflect.Value) error {
	if !v.IsValid() || !mayHoldInterface(v.Type()) {
		return nil
	}
	switch v.Kind() {
	case reflect.Interface:
		if n, ok := v.Interface().(json.Number); ok && v.CanSet() {
			x, err := exactNumber(n)
			v.Set(reflect.ValueOf(x))
			return err
		}
		return convertNumbers(v.Elem())
	case reflect.Pointer:
		return convertNumbers(v.Elem())
	case reflect.Map:
		return convertMapNumbers(v)
	case reflect.Struct:
		for f, field := range v.Fields() {
			if !f.IsExported() && (!f.Anonymous || f.Type.Kind() != reflect.Struct) {
				continue
			}
			if err := convertNumbers(field); err != nil {
				return err
			}
		}
	default:
		for i := 0; i < v.Len() && mayHoldInterface(v.Type().Elem()); i++ {
			if err := convertNumbers(v.Index(i)); err != nil {
				return err
			}
		}
	}
	return nil
}

func convertMapNumbers(m reflect.Value) error {
	value := reflect.New(m.Type().Elem()).Elem() // the values in a map cannot be set
	for entry := m.MapRange(); mayHoldInterface(value.Type()) && entry.Next(); {
		value.SetIterValue(entry)
		if err := convertNumbers(value); err != nil {
			return err
		}
		m.SetMapIndex(entry.Key(), value)
	}
	return nil
}

// mayHoldInterface reports whether encoding/json may fill an interface in a t. It does not for a type
// that decodes itself, whose value may even contain cycles.
func mayHoldInterface(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Interface, reflect.Pointer:
		return true
	case reflect.Map, reflect.Struct, reflect.Slice, reflect.Array:
		return !decodesItself(t)
	}
	return false
}

func exactNumber(n json.Number) (any, error) {
	f, err := n.Float64()
	if err != nil {
		return f, fmt.Errorf("the number %.40s is too large; send it as a string", n)
	}
	if math.Abs(f) < 1<<53 || strings.ContainsAny(n.String(), ".eE") {
		return f, nil
	}
	if i, err := n.Int64(); err == nil {
		return i, nil
	}
	i, _ := new(big.Int).SetString(n.String(), 10)
	return i, nil
}
