package msgpack

import (
	"errors"
	"fmt"
	"io"
)

// These limits are part of the format of Raft entries. All versions must agree on them; see
// command.IsUndecodable.
const (
	// maxDepth limits the nesting of arrays and maps. The deepest message has 7 levels.
	maxDepth = 16
	// maxElements limits the length of an array or a map, and maxValues the values of a whole
	// message. One byte can stand for a struct of hundreds, so its size alone does not bound the
	// memory well. The placement of 1,000 members has about 100,000 values.
	maxElements = 1 << 16
	maxValues   = 1 << 20
)

var (
	errTooDeep  = fmt.Errorf("more than %d levels of nesting", maxDepth)
	errTooLong  = fmt.Errorf("array or map with more than %d elements", maxElements)
	errTooMany  = fmt.Errorf("more than %d values", maxValues)
	errTrailing = errors.New("bytes after the end")
	errBadType  = errors.New("reserved type byte")
	errBadKey   = errors.New("key of a map is not a name")
)

// family is a class of MessagePack types.
type family int

const (
	scalarFamily family = iota
	stringFamily
	arrayFamily
	mapFamily
)

// header describes the bytes after a type byte: a big-endian number of lengthBytes, and then that
// number plus length of bytes, elements or pairs.
type header struct {
	family      family
	lengthBytes uint64
	length      uint64
}

// headerOf returns the header for a type byte. See "Formats" in the MessagePack specification.
func headerOf(b byte) (header, error) {
	switch {
	case b <= 0x7f, b >= 0xe0, b == 0xc0, b == 0xc2, b == 0xc3: // fixint, nil, bool
		return header{}, nil
	case b <= 0x8f:
		return header{family: mapFamily, length: uint64(b - 0x80)}, nil
	case b <= 0x9f:
		return header{family: arrayFamily, length: uint64(b - 0x90)}, nil
	case b <= 0xbf:
		return header{family: stringFamily, length: uint64(b - 0xa0)}, nil
	case b == 0xc1:
		return header{}, errBadType
	case b <= 0xc6: // bin
		return header{lengthBytes: 1 << (b - 0xc4)}, nil
	case b <= 0xc9: // ext, with one byte for its type
		return header{lengthBytes: 1 << (b - 0xc7), length: 1}, nil
	case b <= 0xd3: // float, uint, int
		return header{length: 1 << (b & 3)}, nil
	case b <= 0xd8: // fixext
		return header{length: 1 + 1<<(b-0xd4)}, nil
	case b <= 0xdb:
		return header{family: stringFamily, lengthBytes: 1 << (b - 0xd9)}, nil
	case b <= 0xdd:
		return header{family: arrayFamily, lengthBytes: 2 << (b - 0xdc)}, nil
	}
	return header{family: mapFamily, lengthBytes: 2 << (b - 0xde)}, nil
}

// scanner checks the structure of a message without allocating. go-msgpack allocates for a length
// before it has seen the content, and has no limit on the number of values.
type scanner struct {
	rest   []byte
	values int // seen so far
	// rejectsEmptyKeys completes ErrorIfNoField, which lets an unknown field without a name pass.
	rejectsEmptyKeys bool
}

// skipValue consumes one value, which is inside depth arrays and maps.
func (s *scanner) skipValue(depth int) error {
	f, length, err := s.readHeader()
	switch {
	case err != nil:
		return err
	case f == scalarFamily || f == stringFamily:
		_, err = s.read(length)
		return err
	case depth >= maxDepth:
		return errTooDeep
	case length > maxElements:
		return errTooLong
	}
	for range length {
		if f == mapFamily {
			if err := s.skipKey(); err != nil {
				return err
			}
		}
		if err := s.skipValue(depth + 1); err != nil {
			return err
		}
	}
	return nil
}

func (s *scanner) skipKey() error {
	f, length, err := s.readHeader()
	if err != nil {
		return err
	}
	if f != stringFamily || length == 0 && s.rejectsEmptyKeys {
		return errBadKey
	}
	_, err = s.read(length)
	return err
}

// readHeader counts the next value, and consumes its type byte and its length.
func (s *scanner) readHeader() (f family, length uint64, err error) {
	s.values++
	if s.values > maxValues {
		return 0, 0, errTooMany
	}
	first, err := s.read(1)
	if err != nil {
		return 0, 0, err
	}
	h, err := headerOf(first[0])
	if err != nil {
		return 0, 0, err
	}
	number, err := s.read(h.lengthBytes)
	for _, b := range number {
		length = length<<8 | uint64(b)
	}
	return h.family, length + h.length, err
}

func (s *scanner) read(n uint64) ([]byte, error) {
	if n > uint64(len(s.rest)) {
		return nil, io.ErrUnexpectedEOF
	}
	b := s.rest[:n]
	s.rest = s.rest[n:]
	return b, nil
}
