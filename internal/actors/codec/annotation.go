package codec

import (
	"encoding"
	"fmt"
	"reflect"
	"strconv"
)

// annotation holds what a codec loses of a value. See header.go for its place in a page.
//
// A pointer or an interface shares its annotation with its target. Like a codec, apply ignores the fields
// that a type lacks, so types can change as before.
type annotation struct {
	// Parts is for fields by their encoded names, elements by their indexes, and entries by entryName.
	Parts map[string]*annotation `cbor:"1,keyasint,omitempty"`
	Zone  zone                   `cbor:"2,keyasint,omitzero"`  // of a time
	Type  string                 `cbor:"3,keyasint,omitempty"` // of the value in an interface; see typeName
	Value []byte                 `cbor:"4,keyasint,omitempty"` // in CBOR; it replaces what the codec has decoded
	// Pointers is the number of pointers before the value that are not nil, if the codec loses one of them.
	Pointers int         `cbor:"5,keyasint,omitempty"`
	IsZero   bool        `cbor:"6,keyasint,omitempty"` // the value is zero, whatever its methods decode
	Key      *annotation `cbor:"7,keyasint,omitempty"` // for the key, if the value is that of a map's entry
	IsNil    bool        `cbor:"8,keyasint,omitempty"` // the pointer after those that Pointers counts is nil
}

// embeddedPrefix begins the name in Parts that stands for an embedded pointer itself. Its fields are
// beside those of the outer struct. No encoded name has a comma.
const embeddedPrefix = ","

// orEmpty returns a, or a new annotation if a is nil.
func (a *annotation) orEmpty() *annotation {
	if a == nil {
		return &annotation{}
	}
	return a
}

// withPart adds a part to a, and returns it. Both may be nil.
func (a *annotation) withPart(name string, part *annotation) *annotation {
	if part == nil {
		return a
	}
	a = a.orEmpty()
	if a.Parts == nil {
		a.Parts = map[string]*annotation{}
	}
	a.Parts[name] = part
	return a
}

// entryName returns the key of a map's entry: its encoding in CBOR, or its text in JSON.
func (l *layout) entryName(key reflect.Value) (string, error) {
	var b []byte
	var err error
	switch {
	case l.codec != JSON:
		b, err = cborEncoder.Marshal(key.Interface())
	case key.Kind() == reflect.String:
		return key.String(), nil
	case key.Type().Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		if !isNillable(key.Kind()) || !key.IsNil() {
			b, err = key.Interface().(encoding.TextMarshaler).MarshalText()
		}
	case key.CanInt():
		return strconv.FormatInt(key.Int(), 10), nil
	case key.CanUint():
		return strconv.FormatUint(key.Uint(), 10), nil
	}
	return string(b), err
}

// apply restores what the codec has lost of v, which it has just decoded. a may be nil.
func (a *annotation) apply(l *layout, v reflect.Value) error {
	switch {
	case a == nil:
		return nil
	case l.kind == reflect.Pointer:
		return a.applyToPointer(l, v)
	case l.kind == reflect.Interface:
		return a.applyToInterface(l, v)
	case a.IsZero:
		v.SetZero()
	case a.Value != nil:
		v.SetZero()
		if err := CBOR.Unmarshal(a.Value, v.Addr().Interface()); err != nil {
			return err
		}
	}
	switch l.kind {
	case kindTime:
		return a.applyZone(v)
	case kindOpaque:
		for _, f := range l.fields {
			if err := a.Parts[f.name].applyZone(v.FieldByIndex(f.index)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		return a.applyToFields(l, v)
	case reflect.Map:
		return a.applyToEntries(l, v)
	case reflect.Slice, reflect.Array:
		for name, part := range a.Parts {
			if i, err := strconv.Atoi(name); err == nil && i >= 0 && i < v.Len() {
				if err := part.apply(l.elem, v.Index(i)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (a *annotation) applyZone(v reflect.Value) error {
	if a == nil || a.Zone == (zone{}) {
		return nil
	}
	location, err := a.Zone.location()
	if err == nil {
		setTime(v, timeOf(v).In(location))
	}
	return err
}

func (a *annotation) applyToPointer(l *layout, v reflect.Value) error {
	if a.IsNil && a.Pointers == 0 {
		v.SetZero()
	}
	target := *a
	if a.Pointers > 0 {
		target.Pointers--
		if v.IsNil() {
			v.Set(reflect.New(l.elem.t))
		}
	}
	if v.IsNil() {
		return nil
	}
	return target.apply(l.elem, v.Elem())
}

func (a *annotation) applyToInterface(l *layout, v reflect.Value) (err error) {
	inner := *a
	var content reflect.Value
	switch {
	case a.Type != "":
		inner.Type = ""
		inner.Value = nil
		if content, err = a.typedValue(v); err != nil {
			return err
		}
		if !content.Type().AssignableTo(l.t) {
			return fmt.Errorf("a %s is not a %s", content.Type(), l.t)
		}
	case v.IsNil():
		return nil
	default:
		content = addressableCopy(v.Elem())
	}
	err = inner.apply(layoutOf(l.codec, content.Type()), content)
	v.Set(content)
	return err
}

// typedValue returns a value of a.Type. It is a.Value, or else what the codec has decoded into the interface v.
func (a *annotation) typedValue(v reflect.Value) (_ reflect.Value, err error) {
	t := parseType(a.Type)
	if t == nil || t.Kind() == reflect.Interface {
		return v, fmt.Errorf("the type %q of a value in an interface is not known", a.Type)
	}
	data := a.Value
	if data == nil {
		if data, err = cborEncoder.Marshal(v.Interface()); err != nil {
			return v, err
		}
	}
	out := reflect.New(t)
	return out.Elem(), CBOR.Unmarshal(data, out.Interface())
}

func (a *annotation) applyToFields(l *layout, v reflect.Value) error {
	for _, f := range l.fields {
		part := a.Parts[f.name]
		if f.isEmbedded {
			own := *a.Parts[embeddedPrefix+f.name].orEmpty()
			own.Parts = a.Parts
			part = &own
		}
		if err := part.apply(f.layout, v.FieldByIndex(f.index)); err != nil {
			return err
		}
	}
	return nil
}

func (a *annotation) applyToEntries(l *layout, v reflect.Value) (err error) {
	if len(a.Parts) == 0 || v.Len() == 0 {
		return nil
	}
	out := reflect.MakeMapWithSize(l.t, v.Len()) // keys may change
	l.eachEntry(v, func(key, elem reflect.Value) bool {
		var name string
		if name, err = l.entryName(key); err != nil {
			return false
		}
		if part := a.Parts[name]; part != nil {
			if err = part.Key.apply(l.key, key); err == nil {
				err = part.apply(l.elem, elem)
			}
		}
		if err == nil && !key.Comparable() {
			err = fmt.Errorf("a %s cannot be the key of a map", key.Elem().Type())
		}
		if err == nil {
			out.SetMapIndex(key, elem)
		}
		return err == nil
	})
	v.Set(out)
	return err
}
