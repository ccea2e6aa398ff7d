package snapshot

import (
	"crypto/sha256"
	"slices"
	"sort"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
)

const (
	// partsPerRun makes a part about 1% of its run, unless one batch is more. A file repeats the rest of the part
	// whose records are expiring.
	partsPerRun = 128
	// MaxKeptParts bounds the parts in a Query. Each file may add one to a run, which is written anew at this many.
	MaxKeptParts = 2048
	// maxIndexParts bounds the runs in an index to 48 MiB of memory. That is enough for 100 million records, even if
	// each batch is a part. Further records are written whenever their bucket has changed.
	maxIndexParts = 1 << 20
)

// Span selects the records of a run whose dedup.BatchOf is from First to Last.
type Span struct {
	First uint64 `json:"first,string"`
	Last  uint64 `json:"last,string"`
}

func (s Span) span() Span { return s }

// FindSpan returns the index of the span that has a record, or at which that would be inserted. The spans are sorted.
func FindSpan[S interface{ span() Span }](spans []S, record Key) (i int, found bool) {
	batch := dedup.BatchOf(record.Pages)
	i = sort.Search(len(spans), func(i int) bool { return spans[i].span().Last >= batch })
	return i, i < len(spans) && spans[i].span().First <= batch
}

// RecordDigest returns what a record adds to the digest of its part: the first 16 bytes of the SHA-256 of its
// encoding. Digests are combined by XOR, so that pages can have their own. That needs no secret key, because callers
// can neither predict a record, which has a time in nanoseconds, nor choose which ones of a part change.
func RecordDigest(record Key) protocol.Sum { return digestOfEncoded(appendKeys(nil, record)) }

func digestOfEncoded(record []byte) protocol.Sum {
	hash := sha256.Sum256(record)
	return digestFrom(hash[:])
}

// part describes the records in a Span of a run. One file has all of them.
type part struct {
	Span
	digest  protocol.Sum
	expires uint64 // as in Fingerprint
	records uint32
	file    int32 // its place in the chain; the full snapshot has 0
}

// absorb adds the records of a part that does not begin before p.
func (p *part) absorb(o part) {
	p.Last = max(p.Last, o.Last)
	p.digest = p.digest.Xor(o.digest)
	p.expires = firstExpiry(p.expires, o.expires)
	p.records += o.records
}

// firstExpiry returns the earlier of two times of expiry, of which 0 means never.
func firstExpiry(a, b uint64) uint64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// divider divides the records that a file gets of one run into parts. They come in the order of their names, and
// so in no order of their batches.
type divider struct {
	file  int32
	parts []part // it begins with those that the file keeps of its base, which get no records
	added int    // records
	fresh int    // parts that add has begun
}

// add counts a record, which is given also in its encoding.
func (d *divider) add(record Key, encoded []byte) {
	batch := dedup.BatchOf(record.Pages)
	p := part{Span: Span{batch, batch}, digest: digestOfEncoded(encoded), records: 1, file: d.file,
		expires: uint64(due.WallIn(record.Pages[protocol.ExpiryPage]))}
	d.added++
	i, found := FindSpan(d.parts, record)
	if found {
		d.parts[i].absorb(p)
		return
	}
	d.parts = slices.Insert(d.parts, i, p)
	d.fresh++
	if d.fresh%(4*partsPerRun) == 0 {
		// The records so far are a random sample, so parts of equal size will grow alike.
		d.merge(d.added / partsPerRun)
	}
}

// finish returns all parts of the run.
func (d *divider) finish() []part {
	total := 0
	for _, p := range d.parts {
		total += int(p.records)
	}
	d.merge(total / partsPerRun)
	return slices.Clone(d.parts) // without spare capacity
}

// merge joins adjacent parts of this file, as long as the result has at most limit records.
func (d *divider) merge(limit int) {
	merged := d.parts[:0]
	for _, p := range d.parts {
		n := len(merged) - 1
		areBothNew := n >= 0 && merged[n].file == d.file && p.file == d.file
		if areBothNew && int(merged[n].records)+int(p.records) <= limit {
			merged[n].absorb(p)
		} else {
			merged = append(merged, p)
		}
	}
	d.parts = merged
}
