package snapshot

import (
	"fmt"
	"math"
	"slices"
	"sort"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
	"chainmail/internal/raw"
	"chainmail/ring"
)

// Bucket identifies the keys of one shard in a fixed range of tokens, for which members keep a
// protocol.Sum. Buckets are numbered by their tokens, then by shard.
type Bucket uint32

const (
	bucketShift = 64 - protocol.BucketBits
	bucketCount = protocol.Shards << protocol.BucketBits
)

// BucketOf returns the bucket of the keys with token t.
func BucketOf(t ring.Token) Bucket { return BucketAt(t, protocol.ShardOfToken(t, protocol.Shards)) }

// BucketAt returns the bucket of a shard whose range includes t.
func BucketAt(t ring.Token, shard int) Bucket {
	return Bucket(t>>bucketShift)*protocol.Shards + Bucket(shard)
}

// Shard returns the shard of the bucket's keys.
func (b Bucket) Shard() int { return int(b % protocol.Shards) }

// Tokens returns the range of the bucket.
func (b Bucket) Tokens() protocol.TokenRange {
	first := ring.Token(b/protocol.Shards) << bucketShift
	return protocol.TokenRange{First: first, Last: first | (1<<bucketShift - 1)}
}

// Start returns a position before all keys of the bucket.
func (b Bucket) Start() protocol.Position { return protocol.Position{At: uint64(b.Tokens().First)} }

// readBucket reads a varint, and fails r unless that is a bucket.
func readBucket(r *binenc.Reader) Bucket {
	n := r.Number()
	if n >= bucketCount {
		r.Fail()
	}
	return Bucket(n)
}

// Fingerprint identifies the copies from which the keys of a bucket were saved. A later snapshot of
// the same types that finds the same copies need not read them.
type Fingerprint struct {
	Bucket  Bucket
	Hash    [16]byte
	Expires uint64 // when the first of the keys expires, as Unix time in nanoseconds; 0: never
}

// AppendFingerprints encodes fingerprints, which are sorted by bucket. Each has its bucket (varint),
// its hash and its time of expiry (varint).
func AppendFingerprints(dst []byte, all []Fingerprint) []byte {
	const usualSize = 3 + 16 + 1
	dst = slices.Grow(dst, len(all)*usualSize)
	for _, f := range all {
		dst = append(binenc.AppendNumber(dst, uint64(f.Bucket)), f.Hash[:]...)
		dst = binenc.AppendNumber(dst, f.Expires)
	}
	return dst
}

// ParseFingerprints decodes the result of AppendFingerprints.
func ParseFingerprints(b []byte) (all []Fingerprint, err error) {
	const minSize = 1 + 16 + 1
	all = slices.Grow(all, len(b)/minSize)
	for r := binenc.NewReader(b); r.More(); {
		f := Fingerprint{Bucket: readBucket(&r)}
		copy(f.Hash[:], r.Take(uint64(len(f.Hash))))
		f.Expires = r.Number()
		if r.Bad() || len(all) > 0 && all[len(all)-1].Bucket >= f.Bucket {
			return nil, fmt.Errorf("%w: fingerprint %d cannot be read", ErrDamaged, len(all)+1)
		}
		all = append(all, f)
	}
	return all, nil
}

// Query asks a member for a page of a snapshot.
type Query struct {
	raw.SnapshotQuery
	Last ring.Token // the page ends with this token at the latest
	// Known has the fingerprints up to Last of a snapshot of the same types, which had ended before
	// this one began.
	Known []Fingerprint
	// ListsRuns asks for Page.Runs in place of the records in large buckets.
	ListsRuns bool

	// IsRun asks only for the run that From is in, or before if it has no Key. The page has the digests of the
	// Kept parts in place of their records, and More tells whether the run goes on. Kept is sorted.
	IsRun bool
	Kept  []Span
}

// maxKnown bounds the fingerprints in a Query. They take at most 600 KB in JSON.
const maxKnown = 16 << 10

// NewQuery returns the Query for a page. base has all fingerprints of the base snapshot, if any.
func NewQuery(q raw.SnapshotQuery, base []Fingerprint) Query {
	from := sort.Search(len(base), func(i int) bool { return uint64(base[i].Bucket.Tokens().First) >= q.From.Token })
	known := base[from:]
	if len(known) <= maxKnown {
		return Query{SnapshotQuery: q, Last: math.MaxUint64, Known: known}
	}
	return Query{SnapshotQuery: q, Last: known[maxKnown].Bucket.Tokens().First - 1, Known: known[:maxKnown]}
}

// narrowed returns q for at most twice the tokens of the previous page, which began at the token previous.
// Pages are long where little has changed. Elsewhere, most fingerprints and sums would be sent in vain.
func (q Query) narrowed(previous uint64) Query {
	from := q.From.Token
	width := from - previous
	if len(q.Known) == 0 || width >= (uint64(q.Last)-from)/2 {
		return q
	}
	q.Last = BucketOf(ring.Token(from + 2*width)).Tokens().Last
	q.Known = q.Known[:sort.Search(len(q.Known), func(i int) bool { return q.Known[i].Bucket.Tokens().First > q.Last })]
	return q
}

// Page answers a Query. It has all keys between Query.From and Next, except those of the
// unchanged buckets. Its lists are sorted.
type Page struct {
	raw.SnapshotPage
	Unchanged    []Bucket      // these have the keys of the base snapshot, and any pre-images in Keys
	Fingerprints []Fingerprint // a bucket without one is read again by the next snapshot

	Runs    []Run        // see Query.ListsRuns
	Now     uint64       // with Runs: the cluster time, as in Fingerprint.Expires
	Digests []PartDigest // see Query.IsRun; a part on which no majority agrees has none
}

// PartDigest is the digest of a part's records within one page.
type PartDigest struct {
	Part   int // the index in Query.Kept
	Digest protocol.Sum
}

// The flags with which a page begins.
const (
	moreFlag = 1 << iota
	runsFlag // only for a Query with ListsRuns or IsRun
)

// Append encodes a page, without compression:
//
//	flags         1 byte
//	next          token (varint), type (text), key (text)
//	unchanged     number (varint), then the buckets (varint)
//	fingerprints  text; see AppendFingerprints
//	runs          only with runsFlag: now (varint), number (varint), then the runs; see Run.append
//	digests       only with runsFlag: number (varint), then part (varint) and digest (16 bytes) of each
//	keys          number (varint), then the keys as for Pack
func (p *Page) Append(dst []byte) []byte {
	const overhead = 64 // about the bytes of a key's lengths and of its bucket's fingerprint
	size := 0
	for _, k := range p.Keys {
		size += len(k.Type) + len(k.Key) + Size(k) + overhead
	}
	dst = slices.Grow(dst, size)
	var flags byte
	if p.More {
		flags |= moreFlag
	}
	if p.Now != 0 || len(p.Runs)+len(p.Digests) > 0 {
		flags |= runsFlag
	}
	dst = binenc.AppendNumber(append(dst, flags), p.Next.Token)
	dst = binenc.Append(binenc.Append(dst, p.Next.Type), p.Next.Key)
	dst = binenc.AppendNumber(dst, uint64(len(p.Unchanged)))
	for _, b := range p.Unchanged {
		dst = binenc.AppendNumber(dst, uint64(b))
	}
	dst = binenc.Append(dst, AppendFingerprints(nil, p.Fingerprints))
	if flags&runsFlag != 0 {
		dst = p.appendRuns(dst)
	}
	return appendKeys(binenc.AppendNumber(dst, uint64(len(p.Keys))), p.Keys...)
}

func (p *Page) appendRuns(dst []byte) []byte {
	dst = binenc.AppendNumber(binenc.AppendNumber(dst, p.Now), uint64(len(p.Runs)))
	for _, run := range p.Runs {
		dst = run.append(dst)
	}
	dst = binenc.AppendNumber(dst, uint64(len(p.Digests)))
	for _, x := range p.Digests {
		dst = appendDigest(binenc.AppendNumber(dst, uint64(x.Part)), x.Digest)
	}
	return dst
}

func (p *Page) readRuns(r *binenc.Reader) {
	p.Now = r.Number()
	for n := r.Number(); n > 0 && !r.Bad(); n-- {
		p.Runs = append(p.Runs, readRun(r))
	}
	for n := r.Number(); n > 0 && !r.Bad(); n-- {
		p.Digests = append(p.Digests, PartDigest{Part: int(min(r.Number(), MaxKeptParts)), Digest: readDigest(r)})
	}
}

// ParsePage decodes the result of Page.Append.
func ParsePage(b []byte) (p Page, err error) {
	r := binenc.NewReader(b)
	flags := r.Byte()
	p.More = flags&moreFlag != 0
	p.Next = raw.SnapshotCursor{Token: r.Number(), Type: r.Text(), Key: r.Text()}
	for n := r.Number(); n > 0 && !r.Bad(); n-- {
		p.Unchanged = append(p.Unchanged, readBucket(&r))
	}
	p.Fingerprints, err = ParseFingerprints(r.Bytes())
	if err != nil {
		return Page{}, err
	}
	if flags&runsFlag != 0 {
		p.readRuns(&r)
	}
	count := r.Number()
	p.Keys, err = parseKeys(r.Rest(), len(b), len(b), unmetered) // uncompressed, so its size is the limit
	if err != nil || r.Bad() || count != uint64(len(p.Keys)) {
		return Page{}, fmt.Errorf("%w: a page of %d bytes cannot be read", ErrDamaged, len(b))
	}
	return p, nil
}

// checkAdvance returns an error if a loop would ask for the page of q forever.
func (p *Page) checkAdvance(q Query) error {
	if p.More && PositionAt(p.Next).Compare(PositionAt(q.From)) <= 0 {
		return fmt.Errorf("a member's page does not advance beyond token %016x; see: cluster members", q.From.Token)
	}
	return nil
}

// endsBefore reports whether a later page has the keys at a position.
func (p *Page) endsBefore(at protocol.Position) bool {
	return p.More && PositionAt(p.Next).Compare(at) < 0
}
