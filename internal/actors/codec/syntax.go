package codec

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"
)

// valueClass tells whether an encoded value is a scalar, a list or an object.
type valueClass uint8

const (
	scalarClass valueClass = iota
	listClass
	objectClass // a struct or a map; its items alternate between keys and values
)

// A syntax splits CBOR or JSON into its items without decoding them, so they keep their bytes and
// their order. Except for isValid, its methods require valid input.
type syntax interface {
	isValid(b []byte) bool
	// enter returns the class of the first value in b. For a list or an object, it also returns a
	// cursor before the first item.
	enter(b []byte) (valueClass, cursor)
	// step moves c to the next item. After the last one, it moves c past the list or object, and
	// returns false.
	step(c cursor) (_ cursor, isItem bool)
	// size returns the size of the first value in b.
	size(b []byte) int
	// join is the inverse of split.
	join(class valueClass, items [][]byte) []byte
	// name returns the text of a key.
	name(key []byte) []byte
	// isZero reports whether a scalar is null, false, 0 or an empty text.
	isZero(b []byte) bool
	null() string
	// mark returns bytes that may precede any value, and that decoders ignore.
	mark() string
}

// A cursor is a position in a list or an object. After each step, the caller reads the item and sets
// rest to the bytes after it. If step measured the item instead, a nested value would be read once
// for each level.
type cursor struct {
	rest  []byte
	index int // of the item that step finds next
	count int // of the items; -1 if the encoding does not begin with it
}

func syntaxOf(c Codec) syntax {
	if c == JSON {
		return jsonSyntax{}
	}
	return cborSyntax{}
}

// cut returns the first value in b, and the bytes after it.
func cut(s syntax, b []byte) (value, rest []byte) {
	size := s.size(b)
	return b[:size:size], b[size:]
}

// split returns the class of b and all its items.
func split(s syntax, b []byte) (class valueClass, items [][]byte) {
	class, c := s.enter(b)
	if class == scalarClass {
		return class, nil
	}
	for c, isItem := s.step(c); isItem; c, isItem = s.step(c) {
		var item []byte
		item, c.rest = cut(s, c.rest)
		items = append(items, item)
	}
	return class, items
}

func unmarked(s syntax, b []byte) []byte { return bytes.TrimPrefix(b, []byte(s.mark())) }

// cborSyntax follows RFC 8949, section 3.
type cborSyntax struct{}

// The first byte of an item has the major type in its three high bits, and more information in the others.
const (
	cborUnsigned = iota << 5
	cborNegative
	cborBytes
	cborText
	cborArray
	cborMap
	cborTag
	cborSimple

	cborOneByte    = 24 // the argument follows in 1 byte; 25 to 27: in 2, 4 and 8
	cborIndefinite = 31
	cborBreak      = 0xff
)

// cborHead returns the major type of the first item of b, its argument, and the size of both.
func cborHead(b []byte) (major byte, argument uint64, size int) {
	major, low := b[0]&0xe0, b[0]&0x1f
	if low < cborOneByte || low == cborIndefinite {
		return major, uint64(low), 1
	}
	size = 1 + 1<<(low-cborOneByte)
	for _, x := range b[1:size] {
		argument = argument<<8 | uint64(x)
	}
	return major, argument, size
}

func (s cborSyntax) size(b []byte) int {
	major, n, size := cborHead(b)
	switch {
	case b[0]&0x1f == cborIndefinite:
		for b[size] != cborBreak {
			size += s.size(b[size:])
		}
		return size + 1
	case major == cborBytes || major == cborText:
		return size + int(n)
	case major == cborTag:
		n = 1
	case major == cborMap:
		n *= 2
	case major != cborArray:
		n = 0
	}
	for range n {
		size += s.size(b[size:])
	}
	return size
}

func (cborSyntax) isValid(b []byte) bool { return cborDecoder.Wellformed(b) == nil }

func (s cborSyntax) enter(b []byte) (valueClass, cursor) {
	b = unmarked(s, b)
	major, n, size := cborHead(b)
	class := listClass
	c := cursor{rest: b[size:], count: int(n)}
	if major == cborMap {
		class = objectClass
		c.count *= 2
	} else if major != cborArray {
		return scalarClass, cursor{}
	}
	if b[0]&0x1f == cborIndefinite {
		c.count = -1
	}
	return class, c
}

func (cborSyntax) step(c cursor) (cursor, bool) {
	if c.count < 0 && c.rest[0] == cborBreak {
		c.rest = c.rest[1:]
		return c, false
	}
	c.index++
	return c, c.count < 0 || c.index <= c.count
}

func (cborSyntax) join(class valueClass, items [][]byte) []byte {
	major := byte(cborArray)
	n := len(items)
	if class == objectClass {
		major = cborMap
		n /= 2
	}
	head, _ := cborEncoder.Marshal(uint64(n)) // an unsigned integer is a head with the major type 0
	head[0] |= major
	return slices.Concat(append([][]byte{head}, items...)...)
}

func (cborSyntax) name(key []byte) []byte {
	switch major, n, size := cborHead(key); major {
	case cborUnsigned: // a field with the option keyasint
		return strconv.AppendUint(nil, n, 10)
	case cborNegative:
		return strconv.AppendInt(nil, -1-int64(n), 10)
	case cborText:
		return key[size:]
	}
	return key
}

func (s cborSyntax) isZero(b []byte) bool {
	const cborFalse = "\xf4"
	major, n, size := cborHead(b)
	isFloat := major == cborSimple && size > 2
	isSized := major == cborUnsigned || major == cborBytes || major == cborText
	return n == 0 && (isSized || isFloat) || string(b) == cborFalse || string(b) == s.null()
}

func (cborSyntax) null() string { return "\xf6" }

// mark returns the tag 55799, which RFC 8949 gives no meaning.
func (cborSyntax) mark() string { return "\xd9\xd9\xf7" }

type jsonSyntax struct{}

const jsonSpace = " \t\r\n"

func (jsonSyntax) isValid(b []byte) bool { return json.Valid(b) }

func (jsonSyntax) enter(b []byte) (valueClass, cursor) {
	switch b = bytes.TrimLeft(b, jsonSpace); b[0] {
	case '[':
		return listClass, cursor{rest: b[1:], count: -1}
	case '{':
		return objectClass, cursor{rest: b[1:], count: -1}
	}
	return scalarClass, cursor{}
}

func (jsonSyntax) step(c cursor) (cursor, bool) {
	if b := bytes.TrimLeft(c.rest, jsonSpace); b[0] == ']' || b[0] == '}' {
		c.rest = bytes.TrimLeft(b[1:], jsonSpace)
		return c, false
	}
	if c.index > 0 {
		c.rest = c.rest[1:] // a comma or a colon
	}
	c.index++
	return c, true
}

// size includes the white space around the value.
func (jsonSyntax) size(b []byte) int {
	depth := 0
	for i := 0; i < len(b); i++ {
		switch b[i] {
		case '"':
			for i++; b[i] != '"'; i++ {
				if b[i] == '\\' {
					i++
				}
			}
		case '[', '{':
			depth++
		case ']', '}':
			if depth == 0 {
				return i
			}
			depth--
		case ',', ':':
			if depth == 0 {
				return i
			}
		}
	}
	return len(b)
}

func (jsonSyntax) join(class valueClass, items [][]byte) []byte {
	brackets, separators := "[]", ",,"
	if class == objectClass {
		brackets, separators = "{}", ",:"
	}
	b := []byte{brackets[0]}
	for i, item := range items {
		if i > 0 {
			b = append(b, separators[i%2])
		}
		b = append(b, item...)
	}
	return append(b, brackets[1])
}

func (jsonSyntax) name(key []byte) []byte {
	var name string
	if bytes.IndexByte(key, '\\') >= 0 && json.Unmarshal(key, &name) == nil {
		return []byte(name)
	}
	key = bytes.Trim(key, jsonSpace)
	return key[1 : len(key)-1]
}

func (jsonSyntax) isZero(b []byte) bool {
	switch string(bytes.Trim(b, jsonSpace)) {
	case "null", "false", "0", `""`, `"0001-01-01T00:00:00Z"`:
		return true
	}
	return false
}

func (jsonSyntax) null() string { return "null" }

// mark returns white space that no common encoder writes after a colon.
func (jsonSyntax) mark() string { return "\t" }
