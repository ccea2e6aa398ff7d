package codec

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/fxamacker/cbor/v2"
)

// A page that needs an annotation begins with a header. The value follows, as its codec encodes it.
//
//	CBOR and JSON      0xff | the annotation, in CBOR
//	other encodings    longMarker | a CBOR byte string: the same bytes, as the codec encodes a []byte
//
// No value of CBOR or JSON begins with 0xff. Others may begin with anything, so a value that begins with
// longMarker is refused. Their annotation passes through the codec, because that may encrypt.
// A message has longMarker with each codec.
var (
	shortMarker = []byte("\xff")
	longMarker  = []byte("\xff\xc1annotated\x00")
)

// annotationDecoder allows for the levels that an annotation adds to each level of its value.
var annotationDecoder = func() cbor.DecMode {
	options := cborOptions
	options.MaxNestedLevels = 3 * maxScanDepth
	mode, _ := options.DecMode()
	return mode
}()

func (p *Page) marker() []byte {
	if p.layout.codec == nil || p.isMessage {
		return longMarker
	}
	return shortMarker
}

// split returns the annotation of a page, or nil, and the encoded value.
func (p *Page) split(page []byte) (a *annotation, value []byte, err error) {
	rest, isAnnotated := bytes.CutPrefix(page, p.marker())
	switch {
	case !isAnnotated:
		value = page
	case p.layout.codec != nil:
		value, err = annotationDecoder.UnmarshalFirst(rest, &a)
	default:
		a, value, err = p.splitWrapped(rest)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("decode its annotation: %w", err)
	}
	if p.layout.codec == JSON {
		value = withCurrentNames(p.layout.t, value)
	}
	return a, value, nil
}

// splitWrapped is split for what follows longMarker.
func (p *Page) splitWrapped(rest []byte) (a *annotation, value []byte, err error) {
	var wrapped, b []byte
	if value, err = cborDecoder.UnmarshalFirst(rest, &wrapped); err != nil {
		return nil, nil, err
	}
	if err := p.codec.Unmarshal(wrapped, &b); err != nil {
		return nil, nil, err
	}
	err = annotationDecoder.Unmarshal(b, &a)
	return a, value, err
}

// header returns the bytes that precede a value with the annotation a. There are none if a is nil, or if
// a custom codec cannot encode bytes.
func (p *Page) header(a *annotation) []byte {
	if a == nil {
		return nil
	}
	b, _ := cborEncoder.Marshal(a) // cannot fail for these types
	if p.layout.codec == nil {
		wrapped := p.wrap(b)
		if wrapped == nil {
			return nil
		}
		b, _ = cborEncoder.Marshal(wrapped)
	}
	return slices.Concat(p.marker(), b)
}

// wrap returns b as the codec encodes it, or nil if it cannot decode that again.
func (p *Page) wrap(b []byte) []byte {
	defer func() { _ = recover() }() // a codec need not expect any type but those of its actor
	var again []byte
	wrapped, err := p.codec.Marshal(&b)
	if err != nil || p.codec.Unmarshal(wrapped, &again) != nil || !bytes.Equal(again, b) {
		return nil
	}
	return wrapped
}
