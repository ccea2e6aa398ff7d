package snapshot

import (
	"cmp"
	"fmt"
	"slices"

	"chainmail/internal/binenc"
)

// Index is what an incremental snapshot needs of its base. It is immutable.
type Index struct {
	Info // of the base
	bucketHashes
	file  int32  // the place of the base in its chain; see part.file
	chain *Chain // only if the base has no digests, so that its keys must be compared
}

// bucketHashes is the index of a snapshot, or the changes to it that one file has. The lists are sorted by
// bucket. In a list of changes, the zero hash removes an entry.
type bucketHashes struct {
	// fingerprints tell members which buckets they need not read.
	fingerprints []Fingerprint
	// digests has a hash of the keys of each bucket that has any, and no times of expiry. They tell the writer
	// which buckets it need not write. Members send many such buckets: a fingerprint also changes with a
	// key's owner and with the types that are not saved, and some buckets have none.
	digests []Fingerprint
	runs    []savedRun // from upgrade.PartialBuckets on
}

// patchedDigest stands for the keys of the base, overlaid with those of the file. No keys have this hash, so
// the next snapshot writes the bucket whole.
var patchedDigest = [16]byte{1}

// Index returns the index of the snapshot. From cluster version 4 on, it reads no key. For an older file,
// the Chain must stay open while the Index is used.
func (c *Chain) Index() (*Index, error) {
	if !c.hasIndex() {
		return c.indexWithoutDigests()
	}
	var all bucketHashes
	for _, f := range c.files {
		older, err := f.readIndex()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.name, err)
		}
		all = all.over(older)
	}
	return newIndex(c.Info, int32(len(c.files)-1), all), nil
}

// newIndex returns the Index of a file. all has the changes of its whole chain.
func newIndex(info Info, file int32, all bucketHashes) *Index {
	isRemoval := func(f Fingerprint) bool { return f.Hash == [16]byte{} }
	all.fingerprints = slices.DeleteFunc(all.fingerprints, isRemoval)
	all.digests = slices.DeleteFunc(all.digests, isRemoval)
	all.runs = slices.DeleteFunc(all.runs, func(r savedRun) bool { return len(r.parts) == 0 })
	return &Index{Info: info, file: file, bucketHashes: all}
}

// knownTo returns the fingerprints that a later snapshot with the header h can use. There are none if that
// is of another cluster or of other types, or if x is nil.
func (x *Index) knownTo(h Head) []Fingerprint {
	// A sum also covers the copies of types that were not saved, so it does not show that they are
	// in the file.
	if x == nil || h.Cluster != x.Cluster || !slices.Equal(h.SavedTypes, x.SavedTypes) {
		return nil
	}
	return x.fingerprints
}

// readIndex returns the changes that a file makes to the index of its base.
func (f link) readIndex() (bucketHashes, error) {
	in := blocksAt(f.file, f.End.IndexOffset)
	b, err := readIndexBlock(in, indexKind)
	if err != nil {
		return bucketHashes{}, err
	}
	changes, err := parseBucketHashes(b)
	if err != nil || !f.hasRuns() {
		return changes, err
	}
	if b, err = readIndexBlock(in, runsKind); err == nil {
		changes.runs, err = parseRuns(b)
	}
	return changes, err
}

func readIndexBlock(in *blocks, want byte) ([]byte, error) {
	kind, b, err := in.next()
	if err == nil && kind != want {
		err = fmt.Errorf("%w: it has no index", ErrDamaged)
	}
	return b, err
}

// append encodes the fingerprints as a text, and then the digests; see AppendFingerprints.
func (h bucketHashes) append(dst []byte) []byte {
	return AppendFingerprints(binenc.Append(dst, AppendFingerprints(nil, h.fingerprints)), h.digests)
}

func parseBucketHashes(b []byte) (bucketHashes, error) {
	r := binenc.NewReader(b)
	fingerprints, err1 := ParseFingerprints(r.Bytes())
	digests, err2 := ParseFingerprints(r.Rest())
	if r.Bad() || err1 != nil || err2 != nil {
		return bucketHashes{}, fmt.Errorf("%w: its index cannot be read", ErrDamaged)
	}
	return bucketHashes{fingerprints: fingerprints, digests: digests}, nil
}

// over returns the entries of h, and those of older for the other buckets.
func (h bucketHashes) over(older bucketHashes) bucketHashes {
	return bucketHashes{overlay(h.fingerprints, older.fingerprints), overlay(h.digests, older.digests),
		overlayRuns(h.runs, older.runs)}
}

func compareBucket(f Fingerprint, b Bucket) int { return cmp.Compare(f.Bucket, b) }

// overlay may return one of its arguments.
func overlay(newer, older []Fingerprint) []Fingerprint {
	if len(newer) == 0 {
		return older
	}
	out := make([]Fingerprint, 0, max(len(newer), len(older)))
	pairByBucket(newer, older, func(n, o *Fingerprint) { out = append(out, *cmp.Or(n, o)) })
	return out
}

// changesBetween returns the list of changes that turns older into newer.
func changesBetween(newer, older []Fingerprint) (changes []Fingerprint) {
	pairByBucket(newer, older, func(n, o *Fingerprint) {
		if n == nil {
			changes = append(changes, Fingerprint{Bucket: o.Bucket})
		} else if o == nil || *n != *o {
			changes = append(changes, *n)
		}
	})
	return changes
}

// pairByBucket visits each bucket of two sorted lists, in order. An argument is nil if its list lacks the bucket.
func pairByBucket(a, b []Fingerprint, visit func(inA, inB *Fingerprint)) {
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(b) == 0 || len(a) > 0 && a[0].Bucket < b[0].Bucket:
			visit(&a[0], nil)
			a = a[1:]
		case len(a) == 0 || b[0].Bucket < a[0].Bucket:
			visit(nil, &b[0])
			b = b[1:]
		default:
			visit(&a[0], &b[0])
			a = a[1:]
			b = b[1:]
		}
	}
}
