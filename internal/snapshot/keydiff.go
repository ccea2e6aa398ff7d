package snapshot

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
)

// keyDiff is the differ of files without an index, which the binaries of cluster versions 1 to 3 can read
// after a rollback. It compares each key with that of the base, and so reads the whole chain.
type keyDiff struct {
	out  *Writer
	base *Chain  // nil for a full snapshot
	old  *merger // the keys of the base that no page has covered yet; nil before the first page
}

func (d *keyDiff) write(p *Page) (err error) {
	if d.old == nil && d.base != nil {
		if d.old, err = d.base.merge(); err != nil {
			return err
		}
	}
	keys := p.Keys
	// A key of the base beyond this page is not deleted. A later page decides about it.
	for d.old != nil && d.old.key != nil && !p.endsBefore(Position(*d.old.key)) {
		old := *d.old.key
		for ; len(keys) > 0 && Compare(keys[0], old) < 0; keys = keys[1:] {
			d.add(keys[0])
		}
		if len(keys) > 0 && Compare(keys[0], old) == 0 {
			// A changed bucket is sent whole, so the base may have this key as it is.
			if !maps.EqualFunc(keys[0].Pages, old.Pages, bytes.Equal) {
				d.add(keys[0])
			}
			keys = keys[1:]
		} else if _, isSkipped := slices.BinarySearch(p.Unchanged, BucketOf(Token(old))); !isSkipped {
			// The key was deleted. Its absence shows that, because its tombstone may be gone.
			d.add(Key{Type: old.Type, Key: old.Key})
		}
		if err := d.old.advance(); err != nil {
			return err
		}
	}
	for _, k := range keys {
		d.add(k)
	}
	return nil
}

func (d *keyDiff) finish(fingerprints []Fingerprint) bucketHashes {
	d.out.flush()
	d.out.writeBlock(fingerprintsKind, AppendFingerprints(nil, fingerprints))
	return bucketHashes{}
}

func (d *keyDiff) add(k Key) { d.out.add(k, appendKeys(nil, k)) }

// indexWithoutDigests returns the Index of a chain for keyDiff. Its newest file has all fingerprints, after the keys.
func (c *Chain) indexWithoutDigests() (*Index, error) {
	newest := c.files[0]
	in := blocksAt(newest.file, int64(firstLineSize))
	kind, b, err := in.next()
	for err == nil && kind != fingerprintsKind {
		kind, b, err = in.next()
	}
	x := &Index{Info: c.Info, chain: c}
	if err == nil {
		x.fingerprints, err = ParseFingerprints(b)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", newest.name, err)
	}
	return x, nil
}
