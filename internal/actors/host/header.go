package host

import (
	"math"

	"chainmail/internal/actors/kinds"
	"chainmail/internal/binenc"
)

// Header holds the bounds of a List or the size of a Blob, decoded from its page with the empty
// name. It is stored in Pages rather than in the container, so that a copy of the container sees
// later changes.
type Header struct {
	Decoded bool   // the other fields are valid
	Lo, Hi  uint64 // numbers of the elements of a List: Lo to Hi-1
	Size    int64  // of a Blob
}

// DecodeListHeader sets p.Header to the bounds of a List. Like Decode, it panics if that fails.
func (p *Pages) DecodeListHeader() { p.decodeHeader(listLayout) }

// DecodeBlobHeader sets p.Header to the size of a Blob. Like Decode, it panics if that fails.
func (p *Pages) DecodeBlobHeader() { p.decodeHeader(blobLayout) }

func (p *Pages) decodeHeader(layout string) {
	if p.Decoded {
		return
	}
	data, isStored := p.Get("")
	h, err := parseHeader(layout, p.prefix, data, isStored)
	if err != nil {
		Fail("%v", err)
	}
	p.Header = h
}

// parseHeader decodes the named header page of a List or a Blob. Without that page, it is empty.
// Trailing bytes are an error, or a Blob would take the lower bound of a List for its size.
func parseHeader(layout, page string, data []byte, isStored bool) (Header, error) {
	r := binenc.NewReader(data)
	switch {
	case !isStored:
		return Header{Decoded: true}, nil
	case layout == blobLayout:
		if size := r.Number(); r.Whole() && size <= math.MaxInt64 {
			return Header{Decoded: true, Size: int64(size)}, nil
		}
		return Header{}, kinds.Undecodable(page, "the size of a blob")
	}
	if lo, hi := r.Number(), r.Number(); r.Whole() && lo <= hi {
		return Header{Decoded: true, Lo: lo, Hi: hi}, nil
	}
	return Header{}, kinds.Undecodable(page, "the bounds of a list")
}
