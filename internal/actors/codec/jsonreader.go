package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/big"
	"reflect"
	"regexp"
	"strconv"
	"strings"
)

// JSONReader reads the JSON that users send, without the lossy defaults of encoding/json. It refuses
// unknown fields and halves of surrogate pairs, and keeps large integers exact.
type JSONReader struct{ *json.Decoder }

// NewJSONReader returns a reader of the values in r, which must be valid UTF-8; see package textio.
func NewJSONReader(r io.Reader) JSONReader {
	d := json.NewDecoder(&surrogateCheck{r: r})
	d.DisallowUnknownFields()
	d.UseNumber()
	return JSONReader{d}
}

// Decode reads the next value into v. A number in an interface becomes a float64, unless it is an
// integer of 2^53 or more. That becomes an int64, or a *big.Int if it does not fit.
func (r JSONReader) Decode(v any) error {
	if err := r.Decoder.Decode(v); err != nil {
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
		return !implements(t, reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[encoding.TextUnmarshaler]())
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

var longInteger = regexp.MustCompile(`[0-9]{16}`)

// CheckExact returns an error if c would round an integer when it decodes body as a t. Only JSON does, in an
// interface.
func CheckExact(c Codec, body []byte, t reflect.Type) error {
	if c != JSON || !longInteger.Match(body) {
		return nil
	}
	exact, decoded := reflect.New(t).Interface(), reflect.New(t).Interface()
	if ReadJSON(body, exact) != nil || c.Unmarshal(body, decoded) != nil {
		return nil // the receiver reports it
	}
	want, _ := json.Marshal(exact)
	if got, _ := json.Marshal(decoded); !bytes.Equal(got, want) {
		return errors.New("an integer of 2^53 or more would be rounded in a field without a type; send it as a string")
	}
	return nil
}

// errSurrogate is the error for an escape that encoding/json would replace by U+FFFD.
var errSurrogate = errors.New(`a string has half of a surrogate pair (\ud800 to \udfff), which is no character; ` +
	"it may have been cut in the middle of an emoji")

// surrogateCheck is a reader that fails with errSurrogate. The decoder checks all other syntax.
type surrogateCheck struct {
	r        io.Reader
	escape   []byte // the unfinished escape sequence
	needsLow bool   // the last escape was the first half of a pair
	err      error  // it stays, because json.Decoder.More drops errors
}

func (c *surrogateCheck) Read(p []byte) (int, error) {
	if c.err != nil {
		return 0, c.err
	}
	n, err := c.r.Read(p)
	for _, b := range p[:n] {
		var code uint64
		if b == '\\' || len(c.escape) > 0 {
			c.escape = append(c.escape, b)
			if len(c.escape) == 1 || c.escape[1] == 'u' && len(c.escape) < len(`\u0000`) {
				continue
			}
			if c.escape[1] == 'u' {
				code, _ = strconv.ParseUint(string(c.escape[2:]), 16, 16)
			}
			c.escape = c.escape[:0]
		}
		if isLow := code >= 0xdc00 && code <= 0xdfff; isLow != c.needsLow {
			c.err = errSurrogate
			return 0, c.err
		}
		c.needsLow = code >= 0xd800 && code < 0xdc00
	}
	return n, err
}
