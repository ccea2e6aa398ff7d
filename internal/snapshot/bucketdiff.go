package snapshot

import (
	"cmp"
	"crypto/sha256"
	"hash"
	"slices"

	"chainmail/engine/protocol"
)

// maxHeldBytes bounds the keys that wait for the end of their buckets. The buckets of one range of tokens
// have that size if the cluster has 1 TB. Larger ones are written even if the base has the same keys.
const maxHeldBytes = 32 << 20

// bucketDiff is the differ of files with an index. It writes the buckets whose digests differ from those of
// the base, whole, and reads no key of the base.
//
// The keys of all shards alternate within a range of tokens. So it holds those of one range, which may come
// in several pages, until the next range begins.
type bucketDiff struct {
	out     *Writer
	base    bucketHashes
	digests []Fingerprint // of the buckets that were written
	// hasKeys is true for each bucket that was received or is unchanged. The others are empty now.
	hasKeys []bool

	first     Bucket                     // of the current range
	hashes    [protocol.Shards]hash.Hash // of the keys in each of its buckets; nil if there are none
	held      []heldKey
	encoded   []byte // the held keys
	isSpilled bool   // some keys of the range were written before its end
}

type heldKey struct {
	key        Key
	shard      int
	start, end int // in bucketDiff.encoded
}

func newBucketDiff(out *Writer, base bucketHashes) *bucketDiff {
	return &bucketDiff{out: out, base: base, hasKeys: make([]bool, bucketCount)}
}

func (d *bucketDiff) write(p *Page) error {
	for _, b := range p.Unchanged {
		// A page may end before some of these buckets. A later page then decides about them.
		if !p.More || b.Start().Compare(PositionAt(p.Next)) < 0 {
			d.hasKeys[b] = true
		}
	}
	for _, k := range p.Keys {
		b := BucketOf(Token(k))
		if first := b - Bucket(b.Shard()); first != d.first {
			d.endRange()
			d.first = first
		}
		d.hold(k, b.Shard())
		if len(d.encoded) > maxHeldBytes {
			d.isSpilled = true
			d.release([protocol.Shards]bool{})
		}
	}
	return nil
}

func (d *bucketDiff) finish(fingerprints []Fingerprint) bucketHashes {
	d.endRange()
	var emptied []Fingerprint
	for _, old := range d.base.digests {
		if !d.hasKeys[old.Bucket] {
			emptied = append(emptied, Fingerprint{Bucket: old.Bucket})
		}
	}
	changes := bucketHashes{changesBetween(fingerprints, d.base.fingerprints), overlay(d.digests, emptied)}
	d.out.flush()
	d.out.end.IndexOffset = d.out.bytes
	d.out.writeBlock(indexKind, changes.append(nil))
	return changes.over(d.base)
}

func (d *bucketDiff) hold(k Key, shard int) {
	start := len(d.encoded)
	d.encoded = appendKeys(d.encoded, k)
	d.held = append(d.held, heldKey{k, shard, start, len(d.encoded)})
	if d.hashes[shard] == nil {
		d.hashes[shard] = sha256.New()
	}
	d.hashes[shard].Write(d.encoded[start:])
}

// endRange writes the buckets of the current range that have changed.
func (d *bucketDiff) endRange() {
	var isSame [protocol.Shards]bool
	for shard, h := range d.hashes {
		if h == nil {
			continue
		}
		digest := Fingerprint{Bucket: d.first + Bucket(shard), Hash: [16]byte(h.Sum(nil))}
		if isUnchanged := d.hasKeys[digest.Bucket]; isUnchanged {
			// These keys are pre-images, or the rest of a bucket that a page has cut. The base has the others.
			digest.Hash = patchedDigest
		} else {
			isSame[shard] = !d.isSpilled && d.baseHas(digest)
		}
		if !isSame[shard] {
			d.digests = append(d.digests, digest)
		}
		d.hasKeys[digest.Bucket] = true
	}
	d.release(isSame)
	clear(d.hashes[:])
	d.isSpilled = false
}

func (d *bucketDiff) baseHas(digest Fingerprint) bool {
	byBucket := func(f Fingerprint, b Bucket) int { return cmp.Compare(f.Bucket, b) }
	i, found := slices.BinarySearchFunc(d.base.digests, digest.Bucket, byBucket)
	return found && d.base.digests[i] == digest
}

// release writes the held keys, except those of the shards for which isSame is true.
func (d *bucketDiff) release(isSame [protocol.Shards]bool) {
	for _, k := range d.held {
		if !isSame[k.shard] {
			d.out.add(k.key, d.encoded[k.start:k.end])
		}
	}
	clear(d.held)
	d.held = d.held[:0]
	d.encoded = d.encoded[:0]
}
