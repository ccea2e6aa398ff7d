package protocol

import "chainmail/ring"

// KeyRange is a range of positions in ByToken. With zero keys, it has all keys of its tokens. FirstKey and
// EndKey let it begin and end within a token, and need not be the keys of any copies.
type KeyRange struct {
	TokenRange
	FirstKey Key // of the token First, it has only the keys from this one on
	EndKey   Key // unless it is zero: of the token Last, it has only the keys before this one
}

// Start returns the first position of r.
func (r KeyRange) Start() Position { return Position{At: uint64(r.First), Key: r.FirstKey} }

// End returns the first position after r. At the end of the ring, that is the zero Position.
func (r KeyRange) End() Position {
	if r.EndKey == (Key{}) {
		return Position{At: uint64(r.Last) + 1}
	}
	return Position{At: uint64(r.Last), Key: r.EndKey}
}

// EndsBefore reports whether p comes after all positions of r.
func (r KeyRange) EndsBefore(p Position) bool {
	if p.At != uint64(r.Last) {
		return p.At > uint64(r.Last)
	}
	return r.EndKey != Key{} && p.Compare(r.End()) >= 0
}

// EndsRing reports whether no position comes after r.
func (r KeyRange) EndsRing() bool { return r.End() == Position{} }

// IsEmpty reports whether r has no position.
func (r KeyRange) IsEmpty() bool { return r.EndsBefore(r.Start()) }

// Contains reports whether r has the position p.
func (r KeyRange) Contains(p Position) bool { return r.Start().Compare(p) <= 0 && !r.EndsBefore(p) }

// From returns the positions of r from p on.
func (r KeyRange) From(p Position) KeyRange {
	if r.Start().Compare(p) < 0 {
		r.First = ring.Token(p.At)
		r.FirstKey = p.Key
	}
	return r
}

// Before returns the positions of r before p, which must not be the zero Position.
func (r KeyRange) Before(p Position) KeyRange {
	if r.EndsBefore(p) {
		return r
	}
	r.Last = ring.Token(p.At)
	r.EndKey = p.Key
	if p.Key == (Key{}) {
		r.Last--
	}
	return r
}

// Intersect returns the positions that are in both ranges.
func (r KeyRange) Intersect(o KeyRange) KeyRange {
	if !o.EndsRing() {
		r = r.Before(o.End())
	}
	return r.From(o.Start())
}

// AllKeys returns the range of all keys with the tokens of r.
func (r TokenRange) AllKeys() KeyRange { return KeyRange{TokenRange: r} }
