package logs

import (
	"strings"

	"chainmail/engine/protocol"
)

// Listings has what keys expect of their segments. It is the Asker of segments that are restored before their
// keys can be asked.
type Listings map[protocol.Key][]byte // by the type of the owner and the name of the segment

// MayHaveSegments reports whether Listings.Add may find a segment in the pages of a key.
func MayHaveSegments(k protocol.Key, pages protocol.Pages) bool {
	head, isPresent := pages.Data(headPage)
	return isPresent && isPartition(k, head) || pages.HasPrefix(protocol.LogPrefix)
}

// Add notes those segments of a key's logs that are wanted. It fails if a log cannot be decoded.
func (l Listings) Add(k protocol.Key, pages protocol.Pages, isWanted func(segment protocol.Key) bool) error {
	w := newWrite(&protocol.Execute{Request: protocol.Request{Key: k}, State: pages}, nil)
	var fields []*Field
	if head, _ := pages.Data(headPage); isPartition(k, head) {
		fields = append(fields, openPartition(w))
	}
	for p := range pages.Under(protocol.LogPrefix, "") {
		if name, element, _ := strings.Cut(p.Name[len(protocol.LogPrefix):], "/"); element == "" {
			fields = append(fields, Open(w, name))
		}
	}
	for _, f := range fields {
		// The segment after the last may be the target of a seal.
		for n := f.Segments.First(); n <= f.Segments.Next() && f.err == nil; n++ {
			if segment := SegmentKey(k, f.name, n); isWanted(segment) {
				l[protocol.Key{Type: k.Type, Name: segment.Name}] = encode(f.listing(n))
			}
		}
		if f.err != nil {
			return f.err
		}
	}
	return nil
}

// AskKey implements Asker.
func (l Listings) AskKey(q protocol.Request) ([]byte, error) {
	if answer, isListed := l[protocol.Key{Type: q.Key.Type, Name: string(q.Body)}]; isListed {
		return answer, nil
	}
	return encode(listing{}), nil
}
