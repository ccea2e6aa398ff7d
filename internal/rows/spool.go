package rows

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"io"
	"iter"

	"chainmail/internal/disk"
	"chainmail/internal/textio"
)

// Spool holds the rows of a file without errors. An import reads them from here, because a pipe cannot be
// read twice, and a file may change.
//
// The storage has the rows, and then a hash table of their keys, with linear probing:
//
//	row:  line (8 bytes) | length of key (4) | length of value (4) | key | value
//	slot: hash of key (8) | 1 + offset of its row (8); 0 if the slot is free
type Spool struct {
	storage disk.Scratch
	count   int   // of the rows
	bytes   int64 // of the rows
}

const (
	rowHeadBytes = 16
	slotBytes    = 16
)

// NewSpool reads all rows, and calls progress with their number so far. It fails at the first error of
// list, or if a key has two different values. name is the file name for error messages.
func NewSpool(list iter.Seq2[Row, error], name string, progress func(n int)) (*Spool, error) {
	s := &Spool{}
	err := s.write(list, progress)
	if err == nil {
		err = s.checkKeys(name)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Rows returns the rows in the order of the file.
func (s *Spool) Rows() iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		in := bufio.NewReader(s.from(0))
		for range s.count {
			if row, err := readRow(in); !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// Close frees the storage.
func (s *Spool) Close() { s.storage.Close() }

func (s *Spool) write(list iter.Seq2[Row, error], progress func(n int)) error {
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
		s.count++
		s.bytes += int64(len(b))
		progress(s.count)
	}
	return out.Flush()
}

func (s *Spool) from(offset int64) io.Reader {
	return io.NewSectionReader(&s.storage, offset, s.bytes-offset)
}

func readRow(r io.Reader) (Row, error) {
	var head [rowHeadBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return Row{}, err
	}
	keyBytes := binary.BigEndian.Uint32(head[8:])
	b := make([]byte, keyBytes+binary.BigEndian.Uint32(head[12:]))
	_, err := io.ReadFull(r, b)
	return Row{Line: int(binary.BigEndian.Uint64(head[:])), Key: string(b[:keyBytes]), Value: b[keyBytes:]}, err
}

// checkKeys returns an error for the first row that gives a key another value. Rows are stored
// concurrently, so chance would decide between the two.
func (s *Spool) checkKeys(name string) error {
	seed, offset := maphash.MakeSeed(), int64(0)
	for row, err := range s.Rows() {
		if err != nil {
			return err
		}
		first, err := s.findOrAdd(row, maphash.String(seed, row.Key), offset)
		if err != nil {
			return err
		}
		if !bytes.Equal(first.Value, row.Value) {
			return textio.Errorf(name, row.Line, "key %q is already in line %d, with another value; keep one of them",
				row.Key, first.Line)
		}
		offset += int64(rowHeadBytes + len(row.Key) + len(row.Value))
	}
	return nil
}

// findOrAdd returns the first row with the key of row, which is at offset.
func (s *Spool) findOrAdd(row Row, hash uint64, offset int64) (Row, error) {
	var slot [slotBytes]byte
	slots := 2 * uint64(s.count) // half stay free, so that a search is short
	for i := hash % slots; ; i = (i + 1) % slots {
		at := s.bytes + int64(i)*slotBytes
		if _, err := s.storage.ReadAt(slot[:], at); err != nil {
			return Row{}, err
		}
		other := int64(binary.BigEndian.Uint64(slot[8:])) - 1
		if other < 0 {
			binary.BigEndian.PutUint64(slot[:], hash)
			binary.BigEndian.PutUint64(slot[8:], uint64(offset+1))
			_, err := s.storage.WriteAt(slot[:], at)
			return row, err
		}
		if binary.BigEndian.Uint64(slot[:]) != hash {
			continue
		}
		if first, err := readRow(s.from(other)); err != nil || first.Key == row.Key {
			return first, err
		}
	}
}
