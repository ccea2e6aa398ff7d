package transfer

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"iter"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/disk"
	"chainmail/internal/textio"
)

// Record is a key and its value, with their line number in a file. For an Import, the value is the JSON of an
// ImportRow, and the key of a log's entry is "".
type Record struct {
	Line  int
	Key   string
	Value []byte
}

// AsValue converts a record whose Value is that of a kv key to one for an Import.
func (r Record) AsValue(expires time.Time) (_ Record, err error) {
	// Members of all versions know this form, unless it has an expiry.
	object := ImportRow{Row: Row{RawKey: []byte(r.Key)}, Value: r.Value}
	object.Expires = expires
	r.Value, err = json.Marshal(&object)
	return r, err
}

// Spool holds the rows of a file without errors. An import reads them from here, because a pipe cannot be
// read twice, and a file may change.
//
// In the storage, a row is:
//
//	line (8 bytes) | length of key (4) | length of value (4) | key | value
type Spool struct {
	storage    disk.Scratch
	count      int   // of the rows
	bytes      int64 // of the rows
	hasUnkeyed bool  // a row has the key "", which any number of them may have
}

// duplicateError says that two rows give a key different values.
type duplicateError struct {
	key         string
	first, last int    // their lines
	with        string // what may differ
}

func (e *duplicateError) Error() string {
	return fmt.Sprintf("key %q is already in line %d, with %s; keep one of them", e.key, e.first, e.with)
}

const rowHeadBytes = 16

// NewSpool reads all rows, and calls progress with their number so far. It fails at the first error of
// list, or if a key has two different values. name is the file name for error messages.
func NewSpool(list iter.Seq2[Record, error], name string, progress func(n int)) (*Spool, error) {
	s, keys := &Spool{}, new(offsets)
	defer keys.storage.Close()
	err := s.write(list, keys, progress)
	if err == nil {
		err = s.checkKeys(keys, name)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Rows returns the rows in the order of the file.
func (s *Spool) Rows() iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		in := bufio.NewReader(s.from(0))
		for range s.count {
			if row, err := readRow(in); !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// errStopped ends rowsByToken when its caller does.
var errStopped = errors.New("stopped")

// rowsByToken is like Rows, in the order of the tokens that the keys have in a type. That is the order of the stores,
// which then find the place of each write in their caches.
func (s *Spool) rowsByToken(typ string) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		var tokens offsets
		defer tokens.storage.Close()
		var offset int64
		for row, err := range s.Rows() {
			if err == nil {
				err = tokens.add(uint64(protocol.Key{Type: typ, Name: row.Key}.Token()), offset)
			}
			if err != nil {
				yield(Record{}, err)
				return
			}
			offset += int64(rowHeadBytes + len(row.Key) + len(row.Value))
		}
		err := tokens.eachPartition(func(entries []hashedOffset) error {
			slices.SortFunc(entries, func(a, b hashedOffset) int { return cmp.Compare(a.hash, b.hash) })
			for _, e := range entries {
				row, err := readRow(s.from(e.offset))
				if err != nil {
					return err
				}
				if !yield(row, nil) {
					return errStopped
				}
			}
			return nil
		})
		if err != nil && !errors.Is(err, errStopped) {
			yield(Record{}, err)
		}
	}
}

// Close frees the storage.
func (s *Spool) Close() { s.storage.Close() }

func (s *Spool) write(list iter.Seq2[Record, error], keys *offsets, progress func(n int)) error {
	seed := maphash.MakeSeed()
	out := bufio.NewWriter(io.NewOffsetWriter(&s.storage, 0))
	var b []byte
	for row, err := range list {
		if err != nil {
			return err
		}
		b = binary.BigEndian.AppendUint64(b[:0], uint64(row.Line))
		b = binary.BigEndian.AppendUint32(b, uint32(len(row.Key)))
		b = binary.BigEndian.AppendUint32(b, uint32(len(row.Value)))
		b = append(append(b, row.Key...), row.Value...)
		if _, err := out.Write(b); err != nil {
			return err
		}
		if row.Key == "" {
			s.hasUnkeyed = true
		} else if err := keys.add(maphash.String(seed, row.Key), s.bytes); err != nil {
			return err
		}
		s.count++
		s.bytes += int64(len(b))
		progress(s.count)
	}
	return out.Flush()
}

func (s *Spool) from(offset int64) io.Reader {
	return io.NewSectionReader(&s.storage, offset, s.bytes-offset)
}

func readRow(r io.Reader) (Record, error) {
	var head [rowHeadBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return Record{}, err
	}
	keyBytes := binary.BigEndian.Uint32(head[8:])
	b := make([]byte, keyBytes+binary.BigEndian.Uint32(head[12:]))
	_, err := io.ReadFull(r, b)
	return Record{Line: int(binary.BigEndian.Uint64(head[:])), Key: string(b[:keyBytes]), Value: b[keyBytes:]}, err
}

// checkKeys returns an error for the first row that gives a key another value. Rows are stored
// concurrently, so chance would decide between the two.
func (s *Spool) checkKeys(keys *offsets, name string) error {
	var conflict error
	conflictAt := s.bytes // the partitions come in a random order, and the message must not
	err := keys.eachRepeat(func(firstAt, laterAt int64) (bool, error) {
		first, errFirst := readRow(s.from(firstAt))
		rest := s.from(laterAt)
		later, errLater := readRow(rest)
		with := ""
		if !bytes.Equal(first.Value, later.Value) {
			with = "another value"
		} else if next, err := readRow(rest); err == nil && next.Key == "" { // the entries are not compared
			with = "the entries of a log"
		}
		if first.Key == later.Key && with != "" && laterAt < conflictAt {
			conflictAt = laterAt
			twice := &duplicateError{later.Key, min(first.Line, later.Line), max(first.Line, later.Line), with}
			conflict = &textio.Error{Name: name, Line: twice.last, Err: twice}
		}
		return first.Key == later.Key, cmp.Or(errFirst, errLater)
	})
	return cmp.Or(err, conflict)
}
