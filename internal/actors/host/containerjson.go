package host

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/binenc"
)

// As one JSON value, a Map is an object, a List an array, and a Blob a string in base64.

// whole renders a Map, List or Blob with all its entries.
func (f *ShownField) whole() (json.RawMessage, error) {
	size, err := f.Len()
	if err != nil {
		return nil, err
	}
	if f.layout == blobLayout {
		return f.wholeBlob(size)
	}
	brackets := "{}"
	if f.layout == listLayout {
		brackets = "[]"
	}
	out := []byte(brackets[:1])
	for e, err := range f.Entries("") {
		if err != nil {
			return nil, err
		}
		if len(out) > 1 {
			out = append(out, ',')
		}
		if !utf8.ValidString(e.Key) { // with each invalid byte replaced, two keys could have one name
			e.Key = string(utf8.RuneError) + base64.StdEncoding.EncodeToString([]byte(e.Key))
		}
		if f.layout != listLayout {
			out = appendName(out, e.Key)
		}
		out = append(out, e.Value...)
	}
	return append(out, brackets[1]), nil
}

// appendName appends the name of a member of a JSON object, with its colon.
func appendName(dst []byte, name string) []byte { return append(appendQuoted(dst, name), ':') }

func (f *ShownField) wholeBlob(size int64) (json.RawMessage, error) {
	if err := f.checkBlobSize(size); err != nil { // Migrate may have made a sparse one
		return nil, err
	}
	data := make([]byte, size)
	for at := 0; at < len(data); at += BlobBlockBytes {
		copy(data[at:], f.pages[f.numbered(uint64(at/BlobBlockBytes))])
	}
	return json.Marshal(data)
}

// checkBlobSize returns an error if no state may have such a Blob. Its pages do not tell, because they lack its zeros.
func (f *ShownField) checkBlobSize(size int64) error {
	if size > protocol.MaxStateBytes {
		return fmt.Errorf("blob %s is %d bytes; at most %d are allowed", f.field.name, size, protocol.MaxStateBytes)
	}
	return nil
}

// header decodes the header of a List or a Blob.
func (f *ShownField) header() (Header, error) {
	data, isStored := f.pages[f.prefix()]
	return parseHeader(f.layout, f.prefix(), data, isStored)
}

// first returns the index of the first element of a List, and 0 for other fields.
func (f *ShownField) first() uint64 {
	if f.layout != listLayout {
		return 0
	}
	h, _ := f.header() // Len reports the error
	return h.Lo
}

// isWellFormed reports whether the methods of a Map, List or Blob could have written its pages. With others,
// they would fail in each handler. It does not decode the values.
func (f *ShownField) isWellFormed() bool {
	if f.layout != listLayout && f.layout != blobLayout {
		keyType := f.keyType()
		for page := range f.pages {
			if name, isEntry := strings.CutPrefix(page, f.prefix()); isEntry {
				if again, _ := f.pageOfKey(f.showKey(name), keyType); again != page {
					return false
				}
			}
		}
		return true
	}
	h, err := f.header()
	if err != nil || h.Hi > math.MaxInt64 || f.checkBlobSize(h.Size) != nil {
		return false
	}
	return !slices.ContainsFunc(f.entryNames(), func(page string) bool {
		name := []byte(strings.TrimPrefix(page, f.prefix()))
		if len(name) != 8 {
			return true
		}
		n := binary.BigEndian.Uint64(name)
		if f.layout == listLayout { // Len checks that none is missing
			return n < h.Lo || n >= h.Hi
		}
		size := uint64(h.Size)
		return n > size/BlobBlockBytes || uint64(len(f.pages[page])) > min(BlobBlockBytes, size-n*BlobBlockBytes)
	})
}

func (f *ShownField) keyType() reflect.Type {
	key, _ := reflect.New(f.field.typ).Interface().(anyContainer).types()
	return key
}

// numbered returns the name of the page of an element, a block, or an integer key.
func (f *ShownField) numbered(n uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte(f.prefix()), n))
}

// parse is the inverse of Value, or of whole and first. It adds the pages to f.pages.
func (f *ShownField) parse(text json.RawMessage, first uint64) error {
	switch f.layout {
	case "":
		v, err := parseValue(text, f.field.typ)
		if err != nil || codec.IsZero(v.Elem()) { // a zero value has no page
			return err
		}
		f.pages[f.field.name], err = f.field.page.Encode(v.Interface())
		return err
	case blobLayout:
		return f.parseBlob(text)
	case listLayout:
		return f.parseList(text, first)
	}
	return f.parseMap(text)
}

// parseValue returns a pointer to the t that a JSON text has. No text and null stand for the zero value.
func parseValue(text json.RawMessage, t reflect.Type) (reflect.Value, error) {
	v := reflect.New(t)
	if len(text) == 0 || string(text) == "null" {
		return v, nil
	}
	return v, codec.ReadJSON(text, v.Interface())
}

func parseAs[T any](text json.RawMessage) (T, error) {
	v, err := parseValue(text, reflect.TypeFor[T]())
	return *v.Interface().(*T), err
}

// encodeElem converts a value of a Map, List or Log from JSON to its page.
func (f *field) encodeElem(text json.RawMessage) ([]byte, error) {
	v, err := parseValue(text, f.elem)
	if err != nil {
		return nil, err
	}
	return f.page.Encode(v.Interface())
}

func (f *ShownField) parseBlob(text json.RawMessage) error {
	data, err := parseAs[[]byte](text)
	if err != nil || len(data) == 0 {
		return err
	}
	if err := f.checkBlobSize(int64(len(data))); err != nil {
		return err
	}
	f.pages[f.prefix()] = binenc.AppendNumber(nil, uint64(len(data)))
	n := uint64(0)
	for block := range slices.Chunk(data, BlobBlockBytes) {
		// Zeros are not stored, or a sparse blob could exceed the limit for states.
		if block = bytes.TrimRight(block, "\x00"); len(block) > 0 {
			f.pages[f.numbered(n)] = block
		}
		n++
	}
	return nil
}

func (f *ShownField) parseList(text json.RawMessage, first uint64) error {
	elements, err := parseAs[[]json.RawMessage](text)
	if err != nil {
		return err
	}
	if first > math.MaxInt64 {
		return fmt.Errorf("its first index %d is too large", first)
	}
	if next := first + uint64(len(elements)); next > 0 {
		f.pages[f.prefix()] = binenc.AppendNumber(binenc.AppendNumber(nil, first), next)
	}
	var size stateSize
	for i, element := range elements {
		if err := f.parseElem(f.numbered(first+uint64(i)), element, &size); err != nil {
			return fmt.Errorf("element %d: %w", i, err)
		}
	}
	return nil
}

// parseElem adds the page with the given name, for a value of a Map or List.
func (f *ShownField) parseElem(name string, text json.RawMessage, size *stateSize) error {
	data, err := f.field.encodeElem(text)
	if err != nil {
		return err
	}
	f.pages[name] = data
	return size.add(len(name) + len(data))
}

func (f *ShownField) parseMap(text json.RawMessage) error {
	entries, err := parseAs[map[string]json.RawMessage](text)
	if err != nil {
		return err
	}
	keyType := f.keyType()
	var size stateSize
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		name, err := f.pageOfKey(key, keyType)
		if err == nil {
			err = f.parseElem(name, entries[key], &size)
		}
		if err != nil {
			return fmt.Errorf("entry %.100q: %w", key, err)
		}
	}
	return nil
}

// pageOfKey is the inverse of showKey for a Map whose keys have the type t.
func (f *ShownField) pageOfKey(key string, t reflect.Type) (name string, err error) {
	var n uint64
	switch f.layout {
	case stringMapLayout:
		return f.prefix() + key, nil
	case intMapLayout:
		var signed int64
		signed, err = strconv.ParseInt(key, 10, t.Bits())
		n = uint64(signed) ^ 1<<63
	default:
		n, err = strconv.ParseUint(key, 10, t.Bits())
	}
	name = f.numbered(n)
	// Otherwise "1" and "01" would be one entry.
	if err != nil || f.showKey(strings.TrimPrefix(name, f.prefix())) != key {
		return "", fmt.Errorf("the key must be a plain %s", t.Kind())
	}
	return name, nil
}
