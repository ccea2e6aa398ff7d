package snapshot

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
	"chainmail/ring"
)

// RunID names a run: the records of one type at one token. They follow their actor in the order of Compare.
type RunID struct {
	Token ring.Token
	Type  string
}

// RunOf returns the run of a key, and reports whether the key is a record with the token of its actor.
func RunOf(k protocol.Key) (_ RunID, isRecord bool) {
	if k.Actor() == k {
		return RunID{}, false
	}
	return RunID{k.Token(), k.Type}, true
}

// End returns a position after all records of the run, and before all later keys.
func (r RunID) End() protocol.Position {
	return protocol.Position{At: uint64(r.Token), Key: protocol.Key{Type: r.Type + "\x00"}}
}

// Compare orders runs like their records.
func (r RunID) Compare(o RunID) int {
	return cmp.Or(cmp.Compare(r.Token, o.Token), strings.Compare(r.Type, o.Type))
}

// Run stands for the records of a run in a Page.
type Run struct {
	RunID
	// Fingerprint identifies the copies of the records, as Fingerprint.Hash does for a bucket. It is zero if
	// the members could not tell.
	Fingerprint [16]byte
}

// append encodes the token (varint), the type (text) and the fingerprint.
func (r Run) append(dst []byte) []byte {
	return append(binenc.Append(binenc.AppendNumber(dst, uint64(r.Token)), r.Type), r.Fingerprint[:]...)
}

func readRun(r *binenc.Reader) Run {
	run := Run{RunID: RunID{Token: ring.Token(r.Number()), Type: r.Text()}}
	copy(run.Fingerprint[:], r.Take(uint64(len(run.Fingerprint))))
	return run
}

// savedRun is the entry of a run in an index. In a list of changes, one without parts removes the entry.
type savedRun struct {
	Run
	parts []part // sorted and disjoint
}

// size returns about how much of an index the entry takes, counted in parts.
func (r savedRun) size() int {
	const overhead = 4
	if len(r.parts) == 0 {
		return 0
	}
	return overhead + len(r.parts)
}

// overlayRuns returns the entries of newer, and those of older for the other runs. All three are sorted.
func overlayRuns(newer, older []savedRun) []savedRun {
	all := slices.Concat(newer, older)
	slices.SortStableFunc(all, func(a, b savedRun) int { return a.Compare(b.RunID) })
	return slices.CompactFunc(all, func(a, b savedRun) bool { return a.RunID == b.RunID })
}

// findRun returns the entry of a run in a sorted list, or the zero value.
func findRun(all []savedRun, id RunID) savedRun {
	if i, found := slices.BinarySearchFunc(all, id, savedRun.Compare); found {
		return all[i]
	}
	return savedRun{}
}

// appendRuns encodes the entries of an index:
//
//	run    as in a Page, then the number of its parts (varint), and these
//	part   first batch minus the previous part's last, last batch minus first, records, file, time of
//	       expiry (all varints), digest (16 bytes)
func appendRuns(dst []byte, all ...savedRun) []byte {
	for _, run := range all {
		dst = binenc.AppendNumber(run.append(dst), uint64(len(run.parts)))
		var last uint64
		for _, p := range run.parts {
			for _, n := range [...]uint64{p.First - last, p.Last - p.First, uint64(p.records), uint64(p.file), p.expires} {
				dst = binenc.AppendNumber(dst, n)
			}
			dst = appendDigest(dst, p.digest)
			last = p.Last
		}
	}
	return dst
}

func parseRuns(b []byte) (all []savedRun, _ error) {
	for r := binenc.NewReader(b); r.More(); {
		run := savedRun{Run: readRun(&r)}
		var last uint64
		for n := r.Number(); n > 0 && !r.Bad(); n-- {
			var p part
			p.First = last + r.Number()
			p.Last = p.First + r.Number()
			p.records = uint32(r.Number())
			p.file = int32(r.Number())
			p.expires = r.Number()
			p.digest = readDigest(&r)
			if p.Last < p.First || len(run.parts) > 0 && p.First <= last {
				r.Fail()
			}
			run.parts = append(run.parts, p)
			last = p.Last
		}
		if r.Bad() || len(all) > 0 && all[len(all)-1].Compare(run.RunID) >= 0 {
			return nil, fmt.Errorf("%w: run %d of its index cannot be read", ErrDamaged, len(all)+1)
		}
		all = append(all, run)
	}
	return all, nil
}

func appendDigest(dst []byte, s protocol.Sum) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(dst, s[0]), s[1])
}

func readDigest(r *binenc.Reader) protocol.Sum {
	var b [16]byte
	copy(b[:], r.Take(uint64(len(b))))
	return digestFrom(b[:])
}

func digestFrom(b []byte) protocol.Sum {
	return protocol.Sum{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}
}
