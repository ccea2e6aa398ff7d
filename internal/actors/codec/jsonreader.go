package codec

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math"
	"math/big"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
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

// NewJSONReader returns a reader of the values in r.
func NewJSONReader(r io.Reader) JSONReader { return JSONReader{Decoder: json.NewDecoder(r)} }

// Decode reads the next value into v. A number in an interface becomes a float64, unless it is an
// integer of 2^53 or more. That becomes an int64, or a *big.Int if it does not fit.
func (r JSONReader) Decode(v any) error {
	return r.Decoder.Decode(new(textFunc(func(text []byte) (err error) {
		if r.Admit != nil {
			err = r.Admit(text)
		} else {
			err = checkJSONSize(text, v)
		}
		if err != nil {
			return err
		}
		return decodeStrict(text, v)
	})))
}

// A textFunc gets the text of a value from a json.Decoder, without a copy.
type textFunc func(text []byte) error

func (f textFunc) UnmarshalJSON(text []byte) error { return f(text) }

// strictOptions keep the forms of version 1, in which the codec JSON and MarshalJSON write.
var strictOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsonv2.RejectUnknownMembers(true),
	jsontext.AllowDuplicateNames(false), jsontext.AllowInvalidUTF8(false), json.UnmarshalArrayFromAnyLength(false))

// decodeStrict decodes a text by the rules of JSONReader. It allocates nothing for a malformed one.
func decodeStrict(text []byte, v any) error {
	options := withExactNumbers(strictOptions, v)
	err := jsonv2.Unmarshal(text, v, options)
	// An array may have fewer elements than its type. No option allows that without allowing more.
	if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && mismatch.Type != nil &&
		mismatch.Type.Kind() == reflect.Array {
		if t := MeasureJSON(text, reflect.TypeOf(v)).overfullArray; t != nil {
			return fmt.Errorf("an array has more than the %d elements of its type", t.Len())
		}
		options = jsonv2.JoinOptions(options, json.UnmarshalArrayFromAnyLength(true))
		err = jsonv2.Unmarshal(text, v, options)
	}
	switch {
	case err == nil:
		return nil
	case !utf8.Valid(text):
		return errors.New("the JSON is not valid UTF-8")
	case !json.Valid(text):
		return syntaxError(text)
	}
	// Only the errors of version 2 have a path. But it refuses some Go types, so it cannot come first.
	return withPath(err, jsonv2.Unmarshal(text, v, options, json.ReportErrorsWithLegacySemantics(false)))
}

// syntaxError returns the error for a text that is not exactly one JSON value.
func syntaxError(text []byte) error {
	err := json.NewDecoder(bytes.NewReader(text)).Decode(new(json.RawMessage))
	switch {
	case errors.Is(err, io.EOF):
		return errors.New("there is no JSON value")
	case err == nil:
		return errors.New("there is more text after the JSON value")
	}
	return err
}

// withPath returns the better of the errors of both versions of encoding/json for a well-formed text.
func withPath(v1, v2 error) error {
	in := func(p jsontext.Pointer) string {
		if p == "" {
			return ""
		}
		return fmt.Sprintf(" in %.100q", strings.Join(slices.Collect(p.Tokens()), "."))
	}
	if e, ok := errors.AsType[*jsonv2.SemanticError](v2); ok && errors.Is(e.Err, jsonv2.ErrUnknownName) {
		return fmt.Errorf("%w%s", v1, in(e.JSONPointer.Parent()))
	} else if ok && fmt.Sprint(e.Err) == v1.Error() { // a method has failed, and version 2 has come as far
		return fmt.Errorf("%w%s", v1, in(e.JSONPointer))
	}
	e, ok := errors.AsType[*jsontext.SyntacticError](v2)
	switch {
	case !ok:
		return v1
	case errors.Is(e, jsontext.ErrDuplicateName):
		return fmt.Errorf("the name %.100q occurs twice%s; keep one", e.JSONPointer.LastToken(), in(e.JSONPointer.Parent()))
	}
	return fmt.Errorf(`a string contains half of a surrogate pair (\ud800 to \udfff)%s; it may have been cut in the `+
		"middle of an emoji, so send whole characters", in(e.JSONPointer))
}

// withExactNumbers returns options that keep a large integer exact, if v may have an interface.
func withExactNumbers(options json.Options, v any) json.Options {
	if !mayBeDeep(JSON, reflect.TypeOf(v)) {
		return options
	}
	return jsonv2.JoinOptions(options, exactNumbers)
}

var exactNumbers = numbersAs(exactNumber)

// numbersAs returns the option by which convert decodes the numbers in interfaces.
func numbersAs(convert func(json.Number) (any, error)) json.Options {
	return jsonv2.WithUnmarshalers(jsonv2.UnmarshalFromFunc(func(d *jsontext.Decoder, ptr any) error {
		v := reflect.ValueOf(ptr).Elem() // a *any would miss the interfaces that have a name
		if v.Kind() != reflect.Interface || v.NumMethod() > 0 || d.PeekKind() != jsontext.KindNumber {
			return errors.ErrUnsupported
		}
		text, err := d.ReadValue()
		if err != nil {
			return err
		}
		n, err := convert(json.Number(text))
		v.Set(reflect.ValueOf(n))
		return err
	}))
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
