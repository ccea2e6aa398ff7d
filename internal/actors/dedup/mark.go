package dedup

import (
	"bytes"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// Mark is what erasures leave on their key, in protocol.ErasedPage. It is nil for a key that has none.
//
//	lifetime    16 bytes, as in an Outcome
//	cutoffs     8 bytes for each erasure, oldest first
//
// A cutoff is about the time of its erasure, and identifies it. The mark outlives the state, so whatever is saved
// of the key after an erasure has that cutoff. A restore looks for it, and compares no clocks.
type Mark []byte

const (
	cutoffBytes = 8
	// maxCutoffs bounds a mark. It matters only to a cluster that has missed as many erasures of one key.
	maxCutoffs = 16
)

// MarkOf returns the mark in the pages of a key.
func MarkOf(pages protocol.Pages) Mark { return dataOf(pages, protocol.ErasedPage) }

func (m Mark) cutoffs() []byte { return m[min(lifetimeBytes, len(m)):] }

// Last returns the cutoff of the last erasure, or 0.
func (m Mark) Last() uint64 {
	all := m.cutoffs()
	return uint64(due.WallIn(all[max(len(all)-cutoffBytes, 0):]))
}

// With returns m with one more erasure. It needs a lifetime; see Until.
func (m Mark) With(cutoff uint64) Mark {
	all := due.Wall(cutoff).Append(slices.Clone(m.cutoffs()))
	kept := min(len(all)/cutoffBytes, maxCutoffs) * cutoffBytes
	return append(Lifetime(0), all[len(all)-kept:]...)
}

// Until returns the change that stores m until the given time.
func (m Mark) Until(end due.Wall) protocol.Change {
	return protocol.Change{Name: protocol.ErasedPage, Data: append(Lifetime(end), m.cutoffs()...)}
}

// Forbids reports whether data that was saved with the given mark precedes the last erasure of m.
func (m Mark) Forbids(saved Mark) bool {
	if len(m) == 0 {
		return false
	}
	last := due.Wall(m.Last()).Append(nil)
	for cutoff := range slices.Chunk(saved.cutoffs(), cutoffBytes) {
		if bytes.Equal(cutoff, last) {
			return false
		}
	}
	return true
}

// Merge returns the changes that give a key with m a saved mark, if that is a later one.
func (m Mark) Merge(saved Mark) []protocol.Change {
	if saved.Last() == m.Last() || m.Forbids(saved) {
		return nil
	}
	return []protocol.Change{{Name: protocol.ErasedPage, Data: saved}}
}
