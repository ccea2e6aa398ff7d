package codec

import (
	"bytes"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"hash/maphash"
	"reflect"
)

// Page stores the values of one type in pages: a field of a state, or the entries of a container. Such a value
// must be the same in memory as after it was decoded. See annotation.
type Page struct {
	codec     Codec
	layout    *layout
	hasCache  bool // the value has fields that are not stored
	isMessage bool // see messagePage
}

// PageOf returns the Page for values of type t, which Problem has accepted.
func PageOf(c Codec, t reflect.Type) *Page {
	base := baseFor(c, t)
	isCache := func(f reflect.StructField) bool {
		return f.Tag.Get("page") == "-" || f.Type.Kind() == reflect.Func || f.Type.Kind() == reflect.Chan
	}
	return &Page{codec: c, layout: layoutOf(base, t), hasCache: anyFieldWithin(base, t, isCache)}
}

// baseFor returns the codec whose rules c applies to a t: CBOR, JSON, or nil if they are not known.
func baseFor(c Codec, t reflect.Type) Codec {
	if EncodesNatively(c, t) {
		return nil
	}
	return Base(c)
}

// HasCache reports whether values have fields that are not stored, and that last as long as the activation.
func (p *Page) HasCache() bool { return p.hasCache }

// Decode decodes a page into the zero value that ptr points to.
func (p *Page) Decode(page []byte, ptr any) error {
	a, value, err := p.split(page)
	if err != nil {
		return err
	}
	if err := p.decodeValue(value, ptr); err != nil || a == nil {
		return err
	}
	return a.apply(p.layout, reflect.ValueOf(ptr).Elem())
}

// decodeValue decodes the bytes of the codec.
func (p *Page) decodeValue(value []byte, ptr any) error {
	switch {
	case p.isMessage && bytes.HasPrefix(value, longMarker): // no check has seen a second annotation
		return errors.New("its annotation is malformed")
	case p.isMessage && p.codec == JSON: // a message may lack the annotation that has a large integer
		return jsonv2.Unmarshal(bytes.Clone(value), ptr, withExactNumbers(json.DefaultOptionsV1(), ptr))
	}
	return p.codec.Unmarshal(value, ptr)
}

// WithoutAnnotation returns a page as cluster version 1 stores it.
func (p *Page) WithoutAnnotation(page []byte) []byte {
	if _, value, err := p.split(page); err == nil {
		return value
	}
	return page
}

// Encode returns the page for the value that ptr points to. It fails if that would be decoded as another
// value, unless the methods of a type want it so, or a custom codec omits a field. The result is not nil.
func (p *Page) Encode(ptr any) ([]byte, error) {
	e, err := p.encode(reflect.ValueOf(ptr).Elem())
	if err != nil {
		return nil, err
	}
	return withPrefix(p.header(e.annotation), e.value), nil
}

// Stores reports whether page is decoded as a new page for the addressable v would be. It is for a value
// whose fingerprint has changed. The methods of a type may fill a cache in it, or encode it in any order.
func (p *Page) Stores(page []byte, v reflect.Value) bool {
	again, err := p.Encode(v.Addr().Interface())
	if err != nil || bytes.Equal(again, page) {
		return err == nil
	}
	old, now := reflect.New(p.layout.t).Interface(), reflect.New(p.layout.t).Interface()
	return p.Decode(page, old) == nil && p.Decode(again, now) == nil && reflect.DeepEqual(old, now)
}

// encoded is a value in the parts of its page.
type encoded struct {
	value             []byte
	annotation        *annotation
	decoded           reflect.Value // from value alone; invalid if it was not needed
	hasUnportableTime bool
	isTooDeep         bool // a custom codec has accepted what may be a cycle, so nothing else may walk it
}

func (p *Page) encode(v reflect.Value) (e encoded, err error) {
	e.value, err = p.marshal(v)
	if err != nil || p.layout.isExact {
		return e, err
	}
	if bytes.HasPrefix(e.value, p.marker()) {
		return e, fmt.Errorf("its encoding begins with the reserved bytes %q", p.marker())
	}
	n := annotator{isMessage: p.isMessage}
	if p.layout.codec == nil {
		var s scanner
		s.scan(p.layout, v)
		e.isTooDeep = s.isTooDeep
	} else {
		e.annotation, err = n.annotate(p.layout, v, unchanged)
		if !errors.Is(err, errMustDecode) {
			e.hasUnportableTime = n.hasUnportableTime
			return e, err
		}
	}
	e.decoded, err = p.unmarshal(e.value)
	if err != nil || e.isTooDeep {
		return e, err
	}
	e.annotation, err = n.annotate(p.layout, v, e.decoded)
	return e, err
}

// marshal is like Codec.Marshal, but skips the trial decode of marshalChecked. encode decodes where that is needed.
func (p *Page) marshal(v reflect.Value) (b []byte, err error) {
	if c := p.layout.codec; c != nil {
		b, err = marshalWithoutTrial(c, v.Addr().Interface())
	} else {
		b, err = p.codec.Marshal(v.Addr().Interface())
	}
	if b == nil { // nil would remove the page
		b = []byte{}
	}
	return b, err
}

var errUndecodable = errors.New("could not be decoded again")

func (p *Page) unmarshal(value []byte) (reflect.Value, error) {
	ptr := reflect.New(p.layout.t)
	if err := p.decodeValue(value, ptr.Interface()); err != nil {
		return unchanged, fmt.Errorf("%s %w: %w", p.layout.t, errUndecodable, err)
	}
	return ptr.Elem(), nil
}

// SettleOptions describe the state that a value belongs to.
type SettleOptions struct {
	OmitsAnnotations bool // the cluster version does not allow them
	HasCache         bool // fields that are not stored may point into the value
}

// Settle is like Encode, but also turns the addressable v into what Decode would return for the page. It
// reports whether that may have changed v.
func (p *Page) Settle(v reflect.Value, o SettleOptions) (page []byte, isRewritten bool, err error) {
	e, err := p.encode(v)
	if err != nil {
		return nil, false, err
	}
	var header []byte
	if !o.OmitsAnnotations {
		header = p.header(e.annotation)
	}
	if header == nil && e.annotation != nil { // the annotation is not stored, so v must lose what it holds
		e.annotation = nil
		if !e.decoded.IsValid() {
			e.decoded, err = p.unmarshal(e.value)
			if err != nil {
				return nil, false, err
			}
		}
	}
	r := rewriter{page: p, isInPlace: o.HasCache}
	switch {
	case e.decoded.IsValid():
		if err := e.annotation.apply(p.layout, e.decoded); err != nil {
			return nil, false, err
		}
		if o.HasCache && !e.isTooDeep {
			r.set(v, e.decoded)
		} else {
			v.Set(e.decoded)
		}
	case e.hasUnportableTime:
		r.set(v, unchanged)
	}
	return withPrefix(header, e.value), e.decoded.IsValid() || e.hasUnportableTime, nil
}

// Fingerprint returns the fingerprint of the addressable v. It adds the memory that v refers to to aliases,
// which may be nil.
func (p *Page) Fingerprint(v reflect.Value, aliases *Aliases) Fingerprint {
	s := scanner{sum: wordSeed, aliases: aliases}
	s.scan(p.layout, v)
	if s.isTooDeep {
		return 0
	}
	if s.isPartial {
		b, err := p.marshal(v)
		if err != nil {
			return 0
		}
		s = scanner{sum: maphash.Bytes(bytesSeed, b)}
		s.scan(p.layout, v) // again, because encoding may have filled a cache in the value
	}
	return Fingerprint(s.sum)
}

// Unshare replaces the parts of the addressable v that aliases has found to be shared with copies. The
// fingerprint of v must be known.
func (p *Page) Unshare(v reflect.Value, aliases *Aliases, o SettleOptions) {
	rewriter{page: p, aliases: aliases, isInPlace: o.HasCache}.set(v, unchanged)
}
