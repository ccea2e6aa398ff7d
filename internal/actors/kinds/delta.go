package kinds

import (
	"bytes"
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// From upgrade.WatchDeltas on, a watcher may ask for only what has changed:
//
//	request  the ETag, whether to wait (1 byte), and the stamp that the key had with that state
//	answer   0, and the state as in watch.go
//	         or 1, the checksum of the state, the number and the names of removed pages, and
//	         the state without the pages that are as old as the stamp
//
// The answer is empty if the ETags are equal. An owner may not know all pages that were removed, and a
// declared loss brings old pages back. Then the checksum differs, and the watcher asks with the zero stamp.

// DeltaRequest asks for the changes of a watched state.
type DeltaRequest struct {
	ETag  []byte         // of the state that the watcher has, or nil
	Since protocol.Stamp // of the answer with that state; zero: send all pages
	Waits bool           // wait for a change
}

// Append appends the encoding of q.
func (q DeltaRequest) Append(dst []byte) []byte {
	var etag [etagBytes]byte // no state has this one
	copy(etag[:], q.ETag)
	dst = binenc.AppendBool(append(dst, etag[:]...), q.Waits)
	return append(dst, q.Since.String()...)
}

// maxRemovals is the number of names that an activation remembers. A watcher that has missed more
// removals gets the whole state.
const maxRemovals = 256

// Removals has the pages that the recent writes of one activation have removed. It remembers none until
// a watcher has asked for changes.
type Removals struct {
	recent []removal // oldest first; nil until the key is watched
}

type removal struct {
	page  string
	stamp protocol.Stamp
}

// Note records what the changes of a message remove. The core may still refuse them.
func (r *Removals) Note(e *protocol.Execute, changes []protocol.Change) {
	if r.recent == nil {
		return
	}
	for _, ch := range changes {
		if ch.Delete && ch.Name != "" && IsWatchedPage(ch.Name) {
			r.recent = append(r.recent[max(len(r.recent)+1-maxRemovals, 0):], removal{ch.Name, e.Next})
		}
	}
}

// RunWatch is like the function RunWatch, and also tells the watcher which pages were removed.
func (r *Removals) RunWatch(e *protocol.Execute) *protocol.Executed {
	if len(e.Body) <= etagBytes {
		return runWholeWatch(e)
	}
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}
	since, err := ParseStamp(string(e.Body[etagBytes+1:]))
	if err != nil {
		return invalidWatch(e)
	}
	if r.recent == nil {
		r.recent = []removal{}
	}
	if etag := etagOf(e.State); bytes.Equal(etag, e.Body[:etagBytes]) {
		x.Waits = e.Body[etagBytes] != 0
	} else {
		x.Body = r.delta(e.State, etag, since)
	}
	return x
}

// delta returns the answer to a watcher that has the state as of since.
func (r *Removals) delta(state protocol.Pages, etag []byte, since protocol.Stamp) []byte {
	var sum uint64
	var changed []*protocol.Page
	isPartial := false
	for p := range state.Each() {
		if !IsWatchedPage(p.Name) {
			continue
		}
		sum = addPage(sum, p.Sum)
		if since.IsZero() || since.Less(p.Stamp) {
			changed = append(changed, p)
		} else {
			isPartial = true
		}
	}
	b := binenc.AppendBool(nil, isPartial)
	if isPartial {
		removed := slices.DeleteFunc(slices.Clone(r.recent), func(x removal) bool {
			_, exists := state.Get(x.page)
			return exists || !since.Less(x.stamp)
		})
		b = binenc.AppendNumber(binenc.AppendNumber(b, sum), uint64(len(removed)))
		for _, x := range removed {
			b = binenc.Append(b, x.page)
		}
	}
	b = append(b, etag...)
	for _, p := range changed {
		b = appendPage(b, p.Name, p.Data)
	}
	return b
}

// addPage adds a page to the checksum of a state. The 1 makes each page count, whatever its own checksum.
func addPage(sum uint64, pageSum uint32) uint64 { return sum + uint64(pageSum) + 1 }

// ApplyDelta returns the state that a non-empty answer to a DeltaRequest makes of base. Both states are
// encoded as for ParseWatchedState. It reports false if the answer does not fit base, or is damaged.
func ApplyDelta(base, answer []byte) (state []byte, ok bool) {
	r := binenc.NewReader(answer)
	if isPartial := r.Byte() != 0; !isPartial {
		return r.Rest(), len(r.Rest()) >= etagBytes
	}
	old, err := ParseWatchedState(base)
	if err != nil {
		return nil, false
	}
	want := r.Number()
	for n := r.Number(); n > 0 && !r.Bad(); n-- {
		delete(old.Pages, r.Text())
	}
	changed, err := ParseWatchedState(r.Rest())
	if err != nil {
		return nil, false
	}
	maps.Copy(old.Pages, changed.Pages)

	var sum uint64
	state = append(make([]byte, 0, len(base)+len(answer)), changed.ETag...)
	for name, data := range old.Pages {
		sum = addPage(sum, protocol.PageSum(name, data))
		state = appendPage(state, name, data)
	}
	return state, sum == want
}
