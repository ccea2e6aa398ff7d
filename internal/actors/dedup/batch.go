package dedup

import "chainmail/internal/binenc"

// BatchOf returns the count of removals at which an outcome was sent to the record with these pages, or 0.
// The records of one batch are written together, and expire at about the same time. Snapshot files are
// divided by this number, so it must never change for given pages.
func BatchOf(record map[string][]byte) uint64 {
	r := binenc.NewReader(record[removalsPage])
	return r.Number()
}
