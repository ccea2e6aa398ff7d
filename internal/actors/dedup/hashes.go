package dedup

import "slices"

// hashes is a queue of the hashes of a key's recent request IDs, oldest first. A busy key can
// have thousands, so a long list is also indexed by a map for fast lookup. Most keys have only a
// few, and no map.
type hashes struct {
	list  []uint64
	count map[uint64]int // occurrences of each hash in list; nil while the list is short
}

// countFrom is the number of hashes at which lookups switch from a linear search to a map.
const countFrom = 64

func (h *hashes) add(x uint64) {
	h.list = append(h.list, x)
	switch {
	case h.count != nil:
		h.count[x]++
	case len(h.list) == countFrom:
		h.count = make(map[uint64]int, 2*countFrom)
		for _, x := range h.list {
			h.count[x]++
		}
	}
}

// drop removes the n oldest hashes.
func (h *hashes) drop(n int) {
	gone := h.list[:n]
	h.list = h.list[n:]
	h.gone(gone)
}

// cut removes the n newest hashes.
func (h *hashes) cut(n int) {
	rest := len(h.list) - n
	gone := h.list[rest:]
	h.list = h.list[:rest]
	h.gone(gone)
}

// gone updates the lookup map after xs were removed from the list. It frees the map once the list
// is short.
func (h *hashes) gone(xs []uint64) {
	if len(h.list) < countFrom/2 {
		h.count = nil
		return
	}
	if h.count != nil {
		for _, x := range xs {
			h.count[x]--
			if h.count[x] == 0 {
				delete(h.count, x)
			}
		}
	}
}

func (h *hashes) has(x uint64) bool {
	if h.count != nil {
		return h.count[x] > 0
	}
	return slices.Contains(h.list, x)
}
