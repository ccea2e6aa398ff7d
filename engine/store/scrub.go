package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"
	"unsafe"

	"go.etcd.io/bbolt"
)

const (
	// scrubEvery is the usual value of Bolt.scrubEvery.
	scrubEvery = time.Hour
	// scrubPart is how many bytes of pages are checked at once, and scrubPause the time between two
	// parts. That is 600 GB in a week. A write that enlarges the file waits for the end of a part.
	scrubPart  = 64 << 10
	scrubPause = time.Second / 16
)

// scrub checks the pages in the file from time to time, until ctx ends. Otherwise damage would be
// found only at the next start, when other members may have lost their copies too. If it finds
// some, the next write fails. It needs not check the WAL, because it first moves the content of
// the WAL to the file. That compares all records with their checksums.
func (b *Bolt) scrub(ctx context.Context) {
	device, err := openDisk(b.path)
	if err != nil {
		return // a file system without direct reads
	}
	defer device.Close()
	wait := time.NewTimer(b.scrubEvery)
	defer wait.Stop()
	for from := []byte(nil); ; {
		select {
		case <-wait.C:
		case <-ctx.Done():
			return
		}
		if from == nil {
			if b.settle(ctx) != nil {
				return
			}
		}
		if from, err = b.checkPart(device, from, scrubPart); err != nil {
			b.fail(err)
			return
		}
		if from == nil {
			wait.Reset(b.scrubEvery)
		} else {
			wait.Reset(scrubPause)
		}
	}
}

// checkPart compares pages with their checksums, beginning at a key of the pages' bucket, until it
// has read maximum bytes. It returns the key at which to continue, or nil at the end. It reads the
// pages from disk, because the system may have had them in memory since before the damage.
func (b *Bolt) checkPart(device io.ReaderAt, from []byte, maximum int) (next []byte, err error) {
	err = view(b.db, func(tx *bbolt.Tx) error {
		start, blocks := b.db.Info().Data, blocks{r: device}
		pages := tx.Bucket(bPages)
		// A bucket of less than about 1 KiB has no page of its own. bbolt may return a copy of it,
		// whose address tells nothing about the file. So it is checked in memory.
		if pages.Root() == 0 {
			return pages.ForEach(soundPage)
		}
		c := pages.Cursor()
		for k, v := c.Seek(from); k != nil; k, v = c.Next() {
			if maximum <= 0 {
				next = append([]byte(nil), k...)
				return nil
			}
			maximum -= len(v)
			if len(v) == 0 {
				return soundPage(k, v)
			}
			// bbolt returns values where they are in its map of the file.
			raw, err := blocks.read(int64(uintptr(unsafe.Pointer(&v[0]))-start), len(v))
			if errors.Is(err, syscall.EINVAL) { // no direct reads of this size
				raw, err = v, nil
			}
			if err != nil {
				return fmt.Errorf("read %d bytes: %w: %w", len(v), ErrDamaged, err)
			}
			if err := soundPage(k, raw); err != nil {
				return err
			}
		}
		return nil
	})
	return next, err
}

// soundPage checks an entry of the pages' bucket.
func soundPage(k, v []byte) error {
	r := newReader(k, nil)
	key := r.key()
	_, err := readPage(r.Rest(), v, nil)
	if err == nil && r.Bad() {
		err = errSum
	}
	if err != nil {
		return fmt.Errorf("key %s: %w", key.Hashed(), err)
	}
	return nil
}

// blocks reads whole blocks of a file into aligned memory, as direct reads need it. It keeps the
// last ones, because many small pages share a block.
type blocks struct {
	r    io.ReaderAt
	at   int64
	data []byte
}

// blockSize is a multiple of the sector size of all disks, and divides the size of the file.
const blockSize = 4096

func (b *blocks) read(at int64, n int) ([]byte, error) {
	if at < b.at || at+int64(n) > b.at+int64(len(b.data)) {
		first, end := at/blockSize*blockSize, (at+int64(n)+blockSize-1)/blockSize*blockSize
		buf := make([]byte, end-first+blockSize)
		skip := -uintptr(unsafe.Pointer(&buf[0])) % blockSize
		b.at, b.data = first, buf[skip:][:end-first]
		if _, err := b.r.ReadAt(b.data, first); err != nil {
			b.data = nil
			return nil, err
		}
	}
	return b.data[at-b.at:][:n], nil
}
