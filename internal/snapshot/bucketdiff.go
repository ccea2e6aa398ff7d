package snapshot

import (
	"crypto/sha256"
	"hash"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// maxHeldBytes bounds the keys that wait for the end of their buckets. The buckets of one range of tokens
// have that size if the cluster has 1 TB. Larger ones are written even if the base has the same keys.
const maxHeldBytes = 32 << 20

// bucketDiff is the differ of files with an index. It writes the buckets whose digests differ from those of
// the base, whole except for their runs, and reads no key of the base.
//
// The keys of all shards alternate within a range of tokens. So it holds those of one range, which may come
// in several pages, until the next range begins.
type bucketDiff struct {
	out     *Writer
	base    bucketHashes
	digests []Fingerprint // of the buckets that were written
	runs    []savedRun    // the entries that runDiff has changed, in any order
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
		d.hold(k, d.enter(Token(k)))
		if len(d.encoded) > maxHeldBytes {
			d.spill()
		}
	}
	return nil
}

// writeRecord writes a record of a run, which is given also in its encoding.
func (d *bucketDiff) writeRecord(k Key, encoded []byte) {
	d.enter(Token(k))
	d.spill() // the held keys come first
	d.out.add(k, encoded)
}

// noteRun adds the parts of a run to the digest of its bucket. So a file that drops a part has the bucket, which
// hides the records of that part.
func (d *bucketDiff) noteRun(run savedRun) {
	if len(run.parts) > 0 {
		run.Fingerprint = [16]byte{} // it changes even if the records do not
		const noKey = 0              // no key begins with an empty type
		d.hashOf(d.enter(run.Token)).Write(appendRuns([]byte{noKey}, run))
	}
}

// enter moves to the range that includes a token, and returns the token's shard.
func (d *bucketDiff) enter(t ring.Token) (shard int) {
	b := BucketOf(t)
	if first := b - Bucket(b.Shard()); first != d.first {
		d.endRange()
		d.first = first
	}
	return b.Shard()
}

func (d *bucketDiff) spill() {
	d.isSpilled = true
	d.release([protocol.Shards]bool{})
}

func (d *bucketDiff) finish(fingerprints []Fingerprint) bucketHashes {
	d.endRange()
	var emptied []Fingerprint
	for _, old := range d.base.digests {
		if !d.hasKeys[old.Bucket] {
			emptied = append(emptied, Fingerprint{Bucket: old.Bucket})
		}
	}
	changes := bucketHashes{fingerprints: changesBetween(fingerprints, d.base.fingerprints), digests: overlay(d.digests, emptied),
		runs: overlayRuns(d.runs, nil)}
	d.out.flush()
	d.out.end.IndexOffset = d.out.bytes
	d.out.writeBlock(indexKind, changes.append(nil))
	if d.out.head.hasRuns() {
		d.out.writeBlock(runsKind, appendRuns(nil, changes.runs...))
	}
	return changes.over(d.base)
}

func (d *bucketDiff) hold(k Key, shard int) {
	start := len(d.encoded)
	d.encoded = appendKeys(d.encoded, k)
	d.held = append(d.held, heldKey{k, shard, start, len(d.encoded)})
	d.hashOf(shard).Write(d.encoded[start:])
}

func (d *bucketDiff) hashOf(shard int) hash.Hash {
	if d.hashes[shard] == nil {
		d.hashes[shard] = sha256.New()
	}
	return d.hashes[shard]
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
	i, found := slices.BinarySearchFunc(d.base.digests, digest.Bucket, compareBucket)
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
