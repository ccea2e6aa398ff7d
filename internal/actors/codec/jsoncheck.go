package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"sync"
	"unicode/utf16"

	"chainmail/internal/actors/schema"
)

// checkJSON returns an error if encoding/json would silently change or drop a part of the valid JSON text
// when it decodes it as a t.
func checkJSON(text []byte, t reflect.Type) error {
	if hasHalfSurrogate(text) {
		return errors.New(`a string has half of a surrogate pair (\ud800 to \udfff), which is no character; ` +
			"it may have been cut in the middle of an emoji")
	}
	_, err := checkItems(text, t)
	return err
}

// hasHalfSurrogate reports whether text has an escape that encoding/json would replace by U+FFFD.
func hasHalfSurrogate(text []byte) bool {
	const escapeBytes = len(`\u0000`)
	codeOf := func(b []byte) rune {
		if !bytes.HasPrefix(b, []byte(`\u`)) {
			return 0
		}
		code, _ := strconv.ParseUint(string(b[2:escapeBytes]), 16, 16)
		return rune(code)
	}
	for {
		i := bytes.IndexByte(text, '\\')
		if i < 0 {
			return false
		}
		switch code := codeOf(text[i:]); {
		case !utf16.IsSurrogate(code):
			text = text[i+2:]
		case utf16.DecodeRune(code, codeOf(text[i+escapeBytes:])) == '\ufffd':
			return true
		default:
			text = text[i+2*escapeBytes:]
		}
	}
}

// checkItems checks the first value in text for items that would be dropped, and returns the bytes after it.
// t is nil if the type is not known.
func checkItems(text []byte, t reflect.Type) (rest []byte, err error) {
	var s jsonSyntax
	class, c := s.enter(text)
	if class == scalarClass {
		return text[s.size(text):], nil
	}
	t = decodedAs(t)
	isSeen := map[string]bool{}
	for {
		var isItem bool
		if c, isItem = s.step(c); !isItem {
			return c.rest, nil
		}
		elem := elemTypeOf(t)
		if class == objectClass {
			var key []byte
			var name string
			key, c.rest = cut(s, c.rest)
			if name, elem = memberOf(t, string(s.name(key))); isSeen[name] {
				return nil, fmt.Errorf("the name %.100q occurs twice in one object; keep one", name)
			}
			isSeen[name] = true
			c, _ = s.step(c)
		} else if t != nil && t.Kind() == reflect.Array && c.index > t.Len() {
			return nil, fmt.Errorf("an array has more than the %d elements of its type", t.Len())
		}
		if c.rest, err = checkItems(c.rest, elem); err != nil {
			return nil, err
		}
	}
}

// decodedAs returns the type whose parts encoding/json fills for a t, or nil if it has methods for that.
func decodedAs(t reflect.Type) reflect.Type {
	for t != nil && t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t != nil && decodesItself(t) {
		return nil
	}
	return t
}

// selfDecoding caches decodesItself, which is asked for each object and array of a request.
var selfDecoding sync.Map

func decodesItself(t reflect.Type) bool {
	does, isKnown := selfDecoding.Load(t)
	if !isKnown {
		does = implements(t, reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[jsonv2.UnmarshalerFrom](),
			reflect.TypeFor[encoding.TextUnmarshaler]())
		selfDecoding.Store(t, does)
	}
	return does.(bool)
}

func elemTypeOf(t reflect.Type) reflect.Type {
	if t != nil && (t.Kind() == reflect.Map || t.Kind() == reflect.Slice || t.Kind() == reflect.Array) {
		return t.Elem()
	}
	return nil
}

// memberOf returns the place in a t that a member of an object fills, and its type. Different names may
// fill the same: "id" and "ID" a field, and "1" and "01" an entry of a map[int]T.
func memberOf(t reflect.Type, name string) (place string, _ reflect.Type) {
	switch {
	case t == nil:
	case t.Kind() == reflect.Struct:
		return schema.FieldFor(t, name)
	case t.Kind() == reflect.Map && t.Key().Kind() != reflect.String && !decodesItself(t.Key()):
		if n, err := strconv.ParseInt(name, 10, 64); err == nil {
			name = strconv.FormatInt(n, 10)
		}
	}
	return name, elemTypeOf(t)
}
