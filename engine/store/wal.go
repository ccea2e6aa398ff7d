package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"

	"chainmail/internal/disk"
)

// wal keeps records in two files. They are appended to one file until it is full. Then the
// other file continues, and a checkpoint copies the records of the full file to the bbolt file.
// After that, the full file can be overwritten.
//
//	file    head  sectors
//	head    "chainwal" (8)  format (1)  which of the two (1)  incarnation (8)  sectors (8)  CRC-32C of these (4)
//	sector  CRC-32C (4)  number of its record (8)  a part of the record (500)
//	record  length (4)  content; a record without content tells that the other file continues
//
// A record is complete if all its sectors are there. This relies on two facts. Each record is
// synced before the next one is written. And a disk writes a sector completely or not at all, so a
// crash leaves each sector of an unsynced record as it was before or as it should be. Both are
// valid. Therefore:
//
//   - A last record of which sectors are missing was never acknowledged. It is cut off.
//   - A sector with a wrong checksum is damaged.
//   - A record that is followed by a later one was acknowledged. If it is not complete, the WAL
//     is damaged.
//
// Checksums depend on the incarnation, the file and the position, so a sector counts only where it
// was written. Sectors of an earlier use of the file have lower numbers. Unused sectors have the
// number 0 and a checksum too, so a block that the disk has replaced with zeros is damage.
type wal struct {
	files   [2]*walFile
	at      int    // the file that takes the next record
	next    uint64 // the number of that record
	pos     int64  // its first sector
	maximum int64  // see maxSectors
}

const (
	walMagic  = "chainwal"
	walFormat = 2

	sectorSize = 512
	sectorHead = 12
	sectorData = sectorSize - sectorHead
	lengthSize = 4

	// A file grows by stepSectors when it is full, up to maxSectors. Only a single record that is
	// longer makes it larger. The content of both files bounds the memory that a checkpoint takes,
	// and the time that the next start needs.
	stepSectors = 1 << 20 / sectorSize
	maxSectors  = 32 << 20 / sectorSize
	// zeroSectors is how many new sectors are written together. Linux keeps them as one piece of its
	// cache, and each sync of a small record has to go through that whole piece.
	zeroSectors = 32 << 10 / sectorSize
)

// device is what a WAL needs of an open file. Sync makes the content durable.
type device interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Sync() error
}

type walFile struct {
	device
	path    string
	info    os.FileInfo
	sectors int64 // with the head
	head    []byte
	salt    uint32
	buf     []byte
}

func walPath(path string, which int) string { return fmt.Sprint(path, ".wal", which) }

// createWAL writes two empty files.
func createWAL(path string, incarnation uint64) error {
	for which := range 2 {
		err := disk.Create(walPath(path, which), func(fresh string) error {
			f, err := os.OpenFile(fresh, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
			if err != nil {
				return err
			}
			head := append([]byte(walMagic), walFormat, byte(which))
			head = binary.BigEndian.AppendUint64(head, incarnation)
			j := walFile{device: synced{f}, head: head, salt: crc32.Checksum(head, castagnoli), sectors: 1}
			return errors.Join(j.grow(stepSectors), f.Close())
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// openWAL opens the files that createWAL has written. The caller has to find the end, see
// find.
func openWAL(path string, incarnation uint64) (*wal, error) {
	j := &wal{maximum: maxSectors}
	for which := range j.files {
		f, err := openWALFile(walPath(path, which), byte(which), incarnation)
		if errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("its WAL %s is missing: %w", walPath(path, which), ErrDamaged)
		}
		if err != nil {
			j.Close()
			return nil, err
		}
		j.files[which] = f
	}
	return j, nil
}

func openWALFile(path string, which byte, incarnation uint64) (*walFile, error) {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	f := &walFile{device: synced{file}, path: path}
	if f.info, err = file.Stat(); err == nil {
		err = f.readHead(which, incarnation)
	}
	if err != nil {
		file.Close()
		return nil, fmt.Errorf("WAL %s: %w", path, err)
	}
	return f, nil
}

func (f *walFile) readHead(which byte, incarnation uint64) error {
	b := make([]byte, len(walMagic)+2+8+8+4)
	if _, err := f.ReadAt(b, 0); err != nil {
		return fmt.Errorf("read %d bytes: %w: %w", len(b), ErrDamaged, err)
	}
	sum := len(b) - 4
	f.head, f.sectors = b[:sum-8], int64(binary.BigEndian.Uint64(b[sum-8:]))
	f.salt = crc32.Checksum(f.head, castagnoli)
	inc := binary.BigEndian.Uint64(b[sum-16:])
	switch {
	case crc32.Checksum(b[:sum], castagnoli) != binary.BigEndian.Uint32(b[sum:]):
		return fmt.Errorf("its head does not match its checksum: %w", ErrDamaged)
	case string(b[:len(walMagic)]) != walMagic:
		return ErrForeign
	case b[len(walMagic)] != walFormat:
		return fmt.Errorf("it has format %d, but this version can read only %d: %w", b[len(walMagic)], walFormat, ErrFormat)
	case inc != incarnation || b[len(walMagic)+1] != which:
		return fmt.Errorf("it is file %d of incarnation %x, not file %d of %x: %w", b[len(walMagic)+1], inc, which, incarnation, ErrDamaged)
	case f.info.Size() < f.sectors*sectorSize:
		return fmt.Errorf("it has %d bytes instead of %d: %w", f.info.Size(), f.sectors*sectorSize, ErrDamaged)
	}
	return nil
}

// grow extends the file to hold a number of sectors. It writes the new ones, because overwriting
// is faster than appending.
func (f *walFile) grow(sectors int64) error {
	sectors = (sectors + stepSectors - 1) / stepSectors * stepSectors
	if sectors <= f.sectors {
		return nil
	}
	step := make([]byte, zeroSectors*sectorSize)
	for at := f.sectors; at < sectors; at = (at/zeroSectors + 1) * zeroSectors {
		if err := f.writeUnused(step[at%zeroSectors*sectorSize:], at); err != nil {
			return err
		}
	}
	if err := f.Sync(); err != nil {
		return err
	}
	head := binary.BigEndian.AppendUint64(f.head[:len(f.head):len(f.head)], uint64(sectors))
	if _, err := f.WriteAt(binary.BigEndian.AppendUint32(head, crc32.Checksum(head, castagnoli)), 0); err != nil {
		return err
	}
	f.sectors = sectors
	return f.Sync()
}

// writeUnused marks the sectors from pos on as unused. Except for their checksums, b has only zeros.
func (f *walFile) writeUnused(b []byte, pos int64) error {
	for i := 0; i < len(b); i += sectorSize {
		binary.BigEndian.PutUint32(b[i:], f.sum(b[i:i+sectorSize], pos+int64(i/sectorSize)))
	}
	_, err := f.WriteAt(b, pos*sectorSize)
	return err
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sum returns the checksum of the sector at a position.
func (f *walFile) sum(sector []byte, pos int64) uint32 {
	return crc32.Update(f.salt^uint32(pos), castagnoli, sector[4:])
}

// sectorsOf returns how many sectors a record takes.
func sectorsOf(length int) int64 {
	return (lengthSize + int64(length) + sectorData - 1) / sectorData
}

// write makes a record durable.
func (f *walFile) write(pos int64, number uint64, record []byte) error {
	b := f.buf[:0]
	rest := record
	for i := range sectorsOf(len(record)) {
		start := len(b)
		b = binary.BigEndian.AppendUint64(append(b, 0, 0, 0, 0), number)
		if i == 0 {
			b = binary.BigEndian.AppendUint32(b, uint32(len(record)))
		}
		n := min(len(rest), start+sectorSize-len(b))
		b, rest = append(b, rest[:n]...), rest[n:]
		b = append(b, zeros[:start+sectorSize-len(b)]...)
		binary.BigEndian.PutUint32(b[start:], f.sum(b[start:], pos+i))
	}
	if f.buf = b; cap(b) > maxKeptBuffer {
		f.buf = nil
	}
	if _, err := f.WriteAt(b, pos*sectorSize); err != nil {
		return err
	}
	return f.Sync()
}

// maxKeptBuffer bounds the buffers that are kept between writes.
const maxKeptBuffer = 1 << 20

var zeros [sectorSize]byte

// append makes a record durable.
func (j *wal) append(record []byte) error {
	if err := j.files[j.at].grow(j.end(len(record))); err != nil {
		return err
	}
	return j.put(record)
}

func (j *wal) put(record []byte) error {
	if err := j.files[j.at].write(j.pos, j.next, record); err != nil {
		return err
	}
	j.next++
	j.pos += sectorsOf(len(record))
	return nil
}

// full reports whether the other file has to continue before a record can be appended.
func (j *wal) full(length int) bool { return j.pos > 1 && j.end(length) > j.maximum }

// end returns how many sectors the file needs for a record and for the one that ends the file.
func (j *wal) end(length int) int64 { return j.pos + sectorsOf(length) + sectorsOf(0) }

// turn rotates the WAL to the other file, which must be free.
func (j *wal) turn() error {
	if err := j.put(nil); err != nil {
		return err
	}
	j.at, j.pos = 1-j.at, 1
	return nil
}

// there checks that the file that takes records is still the one that was opened.
func (j *wal) there() error {
	f := j.files[j.at]
	return same(f.path, f.info, f.sectors*sectorSize)
}

// Close closes the files.
func (j *wal) Close() error {
	var errs []error
	for _, f := range j.files {
		if f != nil {
			errs = append(errs, f.device.Close())
		}
	}
	return errors.Join(errs...)
}

// contents is what a file of a WAL holds.
type contents struct {
	records [][]byte
	next    uint64  // the number after the last record
	pos     int64   // the sector after it
	turned  bool    // the WAL was rotated: it continues in the other file
	torn    []int64 // the sectors of a record that is not complete
}

// read reads the records of a file. The first one must have the number next.
func (f *walFile) read(next uint64) (contents, error) {
	c := contents{next: next, pos: 1}
	data := make([]byte, f.sectors*sectorSize)
	if _, err := f.ReadAt(data, 0); err != nil {
		return c, fmt.Errorf("WAL %s: read %d bytes: %w: %w", f.path, len(data), ErrDamaged, err)
	}
	err := f.parse(data, &c)
	if err != nil {
		err = fmt.Errorf("WAL %s: record %d, sector %d: %w", f.path, c.next, c.pos, err)
	}
	return c, err
}

// parse finds the records in the content of a file. It joins the parts of each record in place.
func (f *walFile) parse(data []byte, c *contents) error {
	joined := data[:0]
	for !c.turned {
		n, err := f.whole(data, c)
		if err != nil {
			return err
		}
		if n == 0 {
			return f.parseRest(data, c)
		}
		start := len(joined)
		length := int(binary.BigEndian.Uint32(data[c.pos*sectorSize+sectorHead:]))
		for pos := c.pos; pos < c.pos+n; pos++ {
			joined = append(joined, data[pos*sectorSize+sectorHead:(pos+1)*sectorSize]...)
		}
		if length == 0 {
			c.turned = true
		} else {
			c.records = append(c.records, joined[start+lengthSize:][:length:length])
		}
		c.next++
		c.pos += n
	}
	return nil
}

// whole returns how many sectors the next record has, or 0 if it is not complete.
func (f *walFile) whole(data []byte, c *contents) (int64, error) {
	n := int64(1)
	for i := int64(0); i < n; i++ {
		if c.pos+i >= f.sectors {
			return 0, fmt.Errorf("it goes beyond the end of the file: %w", ErrDamaged)
		}
		number, err := f.number(data, c.pos+i)
		if err != nil || number != c.next {
			return 0, err
		}
		if i == 0 {
			n = sectorsOf(int(binary.BigEndian.Uint32(data[c.pos*sectorSize+sectorHead:])))
		}
	}
	return n, nil
}

// number returns the number of the record that a sector belongs to, or 0 if it was never written.
func (f *walFile) number(data []byte, pos int64) (uint64, error) {
	s := data[pos*sectorSize:][:sectorSize]
	if f.sum(s, pos) != binary.BigEndian.Uint32(s) {
		return 0, fmt.Errorf("sector %d does not match its checksum: %w", pos, ErrDamaged)
	}
	return binary.BigEndian.Uint64(s[4:]), nil
}

// parseRest checks that nothing follows the last record, except parts of one that is not complete.
func (f *walFile) parseRest(data []byte, c *contents) error {
	for pos := c.pos; pos < f.sectors; pos++ {
		switch number, err := f.number(data, pos); {
		case err != nil:
			return err
		case number == c.next:
			c.torn = append(c.torn, pos)
		case number > c.next:
			return fmt.Errorf("it is not complete, but record %d follows: %w", number, ErrDamaged)
		}
	}
	return nil
}

// position tells where the records begin that a checkpoint lacks.
type position struct {
	next    uint64 // the number of the first one
	file    byte   // the file that begins with it
	reached uint64 // the WAL had all records before this one when the position was written
}

func (p position) append(dst []byte) []byte {
	return binary.BigEndian.AppendUint64(append(binary.BigEndian.AppendUint64(dst, p.next), p.file), p.reached)
}

func parsePosition(b []byte) (position, error) {
	if len(b) != 17 || b[8] > 1 {
		return position{}, fmt.Errorf("the position in the WAL is %x: %w", b, ErrDamaged)
	}
	return position{binary.BigEndian.Uint64(b), b[8], binary.BigEndian.Uint64(b[9:])}, nil
}

// find reads all records from a position on, and finds the end. The records that both files hold
// are returned separately. It changes nothing, see cut.
func (j *wal) find(p position) (parts []contents, err error) {
	for j.at, j.next = int(p.file), p.next; ; j.at = 1 - j.at {
		c, err := j.files[j.at].read(j.next)
		if err != nil {
			return nil, err
		}
		parts = append(parts, c)
		j.next, j.pos = c.next, c.pos
		switch {
		case c.turned && len(parts) == len(j.files):
			return nil, fmt.Errorf("WAL %s: both files are full: %w", j.files[j.at].path, ErrDamaged)
		case !c.turned && c.next < p.reached:
			return nil, fmt.Errorf("WAL %s ends with record %d, but %d were written: %w",
				j.files[j.at].path, c.next-1, p.reached-1, ErrDamaged)
		case !c.turned && len(parts) == 1:
			return parts, j.files[1-j.at].older(p.next)
		case !c.turned:
			return parts, nil
		}
	}
}

// older checks that a file has no record from a number on.
func (f *walFile) older(next uint64) error {
	b := make([]byte, 2*sectorSize)
	if _, err := f.ReadAt(b, 0); err != nil {
		return fmt.Errorf("WAL %s: read %d bytes: %w: %w", f.path, len(b), ErrDamaged, err)
	}
	number, err := f.number(b, 1)
	if err == nil && number >= next {
		err = fmt.Errorf("it begins with record %d, and the one before is missing: %w", number, ErrDamaged)
	}
	if err != nil {
		return fmt.Errorf("WAL %s: %w", f.path, err)
	}
	return nil
}

// cut removes what find has found of an incomplete record. It also makes the records before it
// durable, because the process that has written them may have ended before it could.
func (j *wal) cut(torn []int64) error {
	for _, pos := range torn {
		if err := j.files[j.at].writeUnused(make([]byte, sectorSize), pos); err != nil {
			return err
		}
	}
	return errors.Join(j.files[0].Sync(), j.files[1].Sync())
}
