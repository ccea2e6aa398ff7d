package host

import (
	"reflect"

	"chainmail/internal/actors/codec"
	"chainmail/internal/binenc"
	"chainmail/internal/budget"
)

// ImportedValueBytes bounds the memory that one JSON value of a row takes while it is converted to pages of d.
func (d *Type) ImportedValueBytes() (n int) {
	for _, f := range d.plan {
		switch {
		case !f.isContainer:
			n = max(n, codec.MaxValueBytes(reflect.PointerTo(f.typ)))
		case f.elem != nil: // each element becomes a page
			n = max(n, codec.MaxValueBytes(reflect.PointerTo(f.elem))+budget.PageBytes)
		}
	}
	return n
}

// RawPages returns the number of pages in p.Raw.
func (p *Portable) RawPages() (n int) {
	for _, packed := range p.Raw {
		for r := binenc.NewReader(packed); r.More(); n++ {
			r.Bytes() // the name
			r.Bytes()
		}
	}
	return n
}
