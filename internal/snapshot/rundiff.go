package snapshot

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/raw"
)

// heldRecordBytes is about what a held record takes besides its pages.
const heldRecordBytes = 512

// runDiff reads the runs of a snapshot, and writes the parts that the base lacks.
type runDiff struct {
	src     Source
	running uint64 // see Saver.Save
	out     *Writer
	buckets *bucketDiff

	base      []savedRun // those that no page has covered yet
	freeParts int        // left of maxIndexParts
}

func (s *Saver) newRunDiff(src Source, running uint64, out *Writer) *runDiff {
	d := &runDiff{src: src, running: running, out: out, buckets: out.diff.(*bucketDiff), freeParts: s.maxParts}
	if s.base != nil {
		d.base = s.base.runs
	}
	for _, run := range d.base {
		d.freeParts -= run.size()
	}
	return d
}

// write adds a page and its runs to the file.
func (d *runDiff) write(ctx context.Context, p *Page) error {
	covered := d.takeCovered(p)
	keys := p.Keys
	for _, run := range p.Runs {
		before := *p
		n, _ := slices.BinarySearchFunc(keys, run.End(), func(k Key, at protocol.Position) int { return Position(k).Compare(at) })
		before.Keys = keys[:n]
		keys = keys[n:]
		if err := d.buckets.write(&before); err != nil {
			return err
		}
		old := findRun(covered, run.RunID)
		parts, err := d.copyRun(ctx, run, old, p.Now)
		if err != nil {
			return err
		}
		d.buckets.noteRun(savedRun{run, parts})
		expireWith(p.Fingerprints, BucketOf(run.Token), parts)
		d.update(old, savedRun{run, parts})
	}
	for _, old := range covered {
		_, isListed := slices.BinarySearchFunc(p.Runs, old.RunID, Run.Compare)
		if _, isSkipped := slices.BinarySearch(p.Unchanged, BucketOf(old.Token)); !isListed && !isSkipped {
			// The records are gone, or so few that they have come with their bucket.
			d.update(old, savedRun{Run: Run{RunID: old.RunID}})
		}
	}
	rest := *p
	rest.Keys = keys
	return d.out.Write(&rest)
}

// takeCovered returns the runs of the base about which a page decides.
func (d *runDiff) takeCovered(p *Page) (covered []savedRun) {
	n := 0
	for n < len(d.base) && !p.endsBefore(d.base[n].End()) {
		n++
	}
	covered = d.base[:n]
	d.base = d.base[n:]
	return covered
}

// expireWith makes the fingerprint of a bucket end with the first record of a run in it.
func expireWith(fingerprints []Fingerprint, b Bucket, parts []part) {
	if i, found := slices.BinarySearchFunc(fingerprints, b, compareBucket); found {
		for _, p := range parts {
			fingerprints[i].Expires = firstExpiry(fingerprints[i].Expires, p.expires)
		}
	}
}

// update notes the new entry of a run, unless the base has the same.
func (d *runDiff) update(old, run savedRun) {
	if run.size() > old.size()+d.freeParts {
		// The records of the dropped parts belong to the bucket, which this file has whole.
		run.parts = slices.DeleteFunc(run.parts, func(p part) bool { return p.file == d.out.file })
		run.Fingerprint = [16]byte{}
	}
	d.freeParts -= run.size() - old.size()
	if !slices.Equal(run.parts, old.parts) || len(run.parts) > 0 && run.Fingerprint != old.Fingerprint {
		d.buckets.runs = append(d.buckets.runs, run)
	}
}

// copyRun writes the records of a run that are in no valid part of the base, and returns all parts.
//
// It expects that each part is valid until its first record expires. Members then read the run once, and send
// only the other records. If a digest shows otherwise, they read it again.
func (d *runDiff) copyRun(ctx context.Context, run Run, old savedRun, now uint64) ([]part, error) {
	kept := slices.DeleteFunc(slices.Clone(old.parts), func(p part) bool { return p.expires != 0 && p.expires <= now })
	if len(kept) == len(old.parts) && run.Fingerprint == old.Fingerprint && run.Fingerprint != [16]byte{} {
		return kept, nil
	}
	if len(kept) > MaxKeptParts {
		kept = nil
	}
	var held []Key
	isHeldWhole := false
	if len(kept) > 0 {
		heldBytes := 0
		valid, err := d.read(ctx, run.RunID, kept, func(k Key) {
			heldBytes += Size(k) + heldRecordBytes
			if heldBytes <= maxHeldBytes {
				held = append(held, k)
			}
		})
		if err != nil {
			return nil, err
		}
		isHeldWhole = heldBytes <= maxHeldBytes && len(valid) == len(kept)
		kept = valid
	}
	parts := divider{file: d.out.file, parts: slices.Clone(kept)}
	var encoded []byte
	write := func(k Key) {
		encoded = appendKeys(encoded[:0], k)
		parts.add(k, encoded)
		d.buckets.writeRecord(k, encoded)
	}
	if isHeldWhole {
		for _, k := range held {
			write(k)
		}
	} else if _, err := d.read(ctx, run.RunID, kept, write); err != nil { // kept is valid as of the first read
		return nil, err
	}
	return parts.finish(), nil
}

// read visits the records of a run that are in none of the kept parts. It returns those of the parts whose
// records the members still have.
func (d *runDiff) read(ctx context.Context, run RunID, kept []part, visit func(Key)) (valid []part, _ error) {
	q := Query{IsRun: true, Last: run.Token, SnapshotQuery: raw.SnapshotQuery{Snapshot: d.running,
		From: raw.SnapshotCursor{Token: uint64(run.Token), Type: run.Type}}}
	for _, p := range kept {
		q.Kept = append(q.Kept, p.Span)
	}
	digests, confirmations := make([]protocol.Sum, len(kept)), make([]int, len(kept))
	pages := 0
	for more := true; more; pages++ {
		page, err := d.src.ReadChanges(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, k := range page.Keys {
			// If replicas disagree, the owner may name a record of a kept part. A file must not add to that.
			if _, isKept := FindSpan(q.Kept, k); !isKept {
				visit(k)
			}
		}
		for _, x := range page.Digests {
			if x.Part >= len(kept) {
				return nil, fmt.Errorf("a member has sent the digest of part %d, of %d; see: cluster members", x.Part, len(kept))
			}
			digests[x.Part] = digests[x.Part].Xor(x.Digest)
			confirmations[x.Part]++
		}
		if err := cmp.Or(d.out.err, page.checkAdvance(q)); err != nil {
			return nil, err
		}
		q.From = page.Next
		more = page.More
	}
	for i, p := range kept {
		if confirmations[i] == pages && digests[i] == p.digest {
			valid = append(valid, p)
		}
	}
	return valid, nil
}
