package report

import (
	"encoding/binary"
	"errors"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// appendPages encodes those pages of a copy that belong in a listing, see listed.
func appendPages(dst []byte, ps []core.Page, requests bool) []byte {
	n := 0
	for _, p := range ps {
		if listed(p.Name, requests) {
			n++
		}
	}
	dst = binary.AppendUvarint(dst, uint64(n))
	for _, p := range ps {
		if listed(p.Name, requests) {
			dst = append(binary.AppendUvarint(binenc.Append(dst, p.Name), uint64(len(p.Data))), p.Data...)
		}
	}
	return dst
}

// listed reports whether a page belongs in a listing. The pages of the state always do, and those
// of the dedup table do if requests is set.
func listed(page string, requests bool) bool {
	return !core.IsAuxiliaryPage(page) || requests && core.RemembersRequests(page)
}

var errTexts = errors.New("the message between members cannot be read; do they run the same version?")

func appendBool(dst []byte, is bool) []byte {
	if is {
		return append(dst, 1)
	}
	return append(dst, 0)
}
