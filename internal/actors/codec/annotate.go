package codec

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"unicode/utf8"
)

// errMustDecode means that only its decoded copy can tell what a value loses.
var errMustDecode = errors.New("the value must be decoded")

// lossError says that a value would change, and that no annotation can keep it.
type lossError struct {
	path string // such as ".Items[].Extra"; it has no keys, which may be private
	why  error
}

func (e *lossError) Error() string {
	if e.path == "" {
		return e.why.Error()
	}
	return fmt.Sprintf("at %s: %v", e.path, e.why)
}

// within adds a step to the beginning of the path of err.
func within(step string, err error) error {
	if errors.Is(err, errMustDecode) {
		return err
	}
	if loss, ok := errors.AsType[*lossError](err); ok {
		return &lossError{step + loss.path, loss.why}
	}
	return &lossError{step, err}
}

func errChanges(t reflect.Type) error {
	return fmt.Errorf("this %s would be decoded as another value", t)
}

// annotator finds what a codec loses of a value. In all its methods, v is that value, and got is what the
// codec decodes from its encoding. Decoding is expensive, so got may be invalid. The result is then
// errMustDecode, unless the value is of a sort that the codec is known to keep, except for zones.
type annotator struct {
	hasUnportableTime bool // portableTime changes one of the times
	isMessage         bool // see messagePage
}

// annotate returns the annotation that turns got into v, or nil if it needs none.
func (n *annotator) annotate(l *layout, v, got reflect.Value) (*annotation, error) {
	if l.isExact && (!got.IsValid() || isNillable(l.kind) && !got.IsNil()) {
		return nil, nil // with got, the field around an exact value may have omitted it, but has not
	}
	if l.codec == nil && got.IsZero() && !isEmpty(v) {
		return nil, nil // a custom codec omits it, perhaps because it must not be stored
	}
	switch l.kind {
	case kindTime:
		return n.annotateTime(v, got)
	case kindOpaque:
		return n.annotateOpaque(l, v, got)
	case reflect.Pointer:
		return n.annotatePointer(l, v, got)
	case reflect.Interface:
		return n.annotateInterface(l, v, got)
	case reflect.Struct:
		return n.annotateFields(l, v, got)
	case reflect.Slice, reflect.Map:
		switch {
		case got.IsValid() && v.Len() != got.Len():
			return nil, fmt.Errorf("this %s has %d elements, and would be decoded with %d; "+
				"the keys of a map must differ in more than their zones or types", l.t, v.Len(), got.Len())
		case got.IsValid() && v.IsNil() != got.IsNil():
			return replacement(v)
		case l.kind == reflect.Map:
			return n.annotateEntries(l, v, got)
		}
		return n.annotateElements(l, v, got)
	case reflect.Array:
		return n.annotateElements(l, v, got)
	}
	switch {
	case got.IsValid() && !isSameScalar(v, got):
		return replacement(v)
	case !got.IsValid() && (l.t == jsonNumberType || !utf8.ValidString(v.String())): // only strings are not exact
		return nil, errMustDecode
	}
	return nil, nil
}

// isEmpty reports whether v has nothing but zeros, at any depth.
func isEmpty(v reflect.Value) bool {
	switch kind := v.Kind(); {
	case v.IsZero():
		return true
	case v.Type() == timeType:
		return v.CanInterface() && timeOf(v).IsZero()
	case kind == reflect.Pointer || kind == reflect.Interface:
		return v.CanInterface() && isEmpty(v.Elem()) // what is not exported may be a cycle
	case kind == reflect.Slice || kind == reflect.Map:
		return v.Len() == 0
	case kind == reflect.Array:
		for _, elem := range v.Seq2() {
			if !isEmpty(elem) {
				return false
			}
		}
		return true
	case kind == reflect.Struct:
		return !anyField(v.Type(), func(f reflect.StructField) bool {
			return f.Tag.Get("page") != "-" && !isEmpty(v.FieldByIndex(f.Index))
		})
	}
	return false
}

// isSameScalar is like ==, but -0 differs from 0, and NaN equals NaN.
func isSameScalar(a, b reflect.Value) bool {
	if !a.CanFloat() {
		return a.Equal(b)
	}
	x, y := a.Float(), b.Float()
	return math.Float64bits(x) == math.Float64bits(y) || math.IsNaN(x) && math.IsNaN(y)
}

// replacement returns an annotation that holds all of v.
func replacement(v reflect.Value) (*annotation, error) {
	data, err := cborEncoder.Marshal(v.Interface())
	again := reflect.New(v.Type())
	if err != nil || CBOR.Unmarshal(data, again.Interface()) != nil ||
		!reflect.DeepEqual(again.Elem().Interface(), v.Interface()) {
		return nil, errChanges(v.Type())
	}
	return &annotation{Value: data}, nil
}

func (n *annotator) annotateTime(v, got reflect.Value) (a *annotation, _ error) {
	t := timeOf(v)
	portable, z, err := portableTime(t)
	if err != nil {
		return nil, err
	}
	n.hasUnportableTime = n.hasUnportableTime || portable != t // Equal ignores what matters here
	_, offset := t.Zone()
	switch {
	case !got.IsValid() && offset%60 != 0: // JSON drops the seconds of an offset, and so moves the instant
		return nil, errMustDecode
	case got.IsValid() && !timeOf(got).Equal(t):
		if a, err = replacement(reflect.ValueOf(portable.UTC())); err != nil {
			return nil, err
		}
	}
	// What JSON makes of an offset depends on the zone of the reader, so got cannot spare a zone.
	if z != utc || got.IsValid() && timeOf(got).Location() != portable.Location() {
		a = a.orEmpty()
		a.Zone = z
	}
	return a, nil
}

// annotateOpaque leaves the content of a value to its methods, which may round or encrypt it on purpose.
func (n *annotator) annotateOpaque(l *layout, v, got reflect.Value) (a *annotation, _ error) {
	switch {
	case !got.IsValid():
		return nil, errMustDecode
	case v.IsZero() && !got.IsZero() && !implements(l.t, protoMessageType): // a message has only gained caches
		return &annotation{IsZero: true}, nil
	case l.t == jsonRawType && !bytes.Equal(v.Bytes(), got.Bytes()): // JSON compacts it
		return replacement(v)
	}
	for _, f := range l.fields {
		stored, decoded := v.FieldByIndex(f.index), got.FieldByIndex(f.index)
		if !timeOf(stored).Equal(timeOf(decoded)) {
			continue
		}
		part, err := n.annotateTime(stored, decoded)
		if err != nil {
			return nil, within("."+f.goName, err)
		}
		a = a.withPart(f.name, part)
	}
	return a, nil
}

func (n *annotator) annotatePointer(l *layout, v, got reflect.Value) (*annotation, error) {
	switch {
	case v.IsNil() && got.IsValid() && !got.IsNil():
		return &annotation{IsNil: true}, nil
	case v.IsNil():
		return nil, nil
	}
	target := v.Elem()
	if !got.IsValid() {
		isNull := isNillable(l.elem.kind) && target.IsNil() || l.elem.kind == kindTime && timeOf(target).IsZero()
		if isNull {
			return nil, errMustDecode
		}
		return n.annotate(l.elem, target, got)
	}
	isLost := got.IsNil()
	if isLost {
		got = reflect.New(l.elem.t)
	}
	a, err := n.annotate(l.elem, target, got.Elem())
	if isLost || a != nil && (a.Pointers > 0 || a.IsNil) {
		a = a.orEmpty()
		a.Pointers++
	}
	return a, err
}

func (n *annotator) annotateInterface(l *layout, v, got reflect.Value) (*annotation, error) {
	switch {
	case v.IsNil():
		return nil, nil
	case !got.IsValid():
		return nil, errMustDecode
	}
	content := layoutOf(l.codec, v.Elem().Type())
	if !got.IsNil() && got.Elem().Type() == content.t {
		return n.annotate(content, v.Elem(), got.Elem())
	}
	name, ok := typeName(content.t)
	if !ok && n.isMessage {
		return nil, nil
	} else if !ok {
		return nil, fmt.Errorf("an interface holds a %s, which would be decoded as another type; "+
			"give the field that type, or convert the value to numbers, strings, slices and maps", content.t)
	}
	typed := annotation{Type: name}
	want, err := cborEncoder.Marshal(v.Interface())
	if err != nil {
		return nil, err
	}
	needsMeasure := n.isMessage && arrayInName.MatchString(name) // annotation.measure sees only a Value
	if decoded, _ := cborEncoder.Marshal(got.Interface()); needsMeasure || !bytes.Equal(decoded, want) {
		typed.Value = want
	}
	converted, err := typed.typedValue(got)
	if err != nil {
		return nil, err
	}
	a, err := n.annotate(content, v.Elem(), converted)
	a = a.orEmpty()
	a.Type = typed.Type
	a.Value = typed.Value
	return a, err
}

func (n *annotator) annotateFields(l *layout, v, got reflect.Value) (a *annotation, _ error) {
	for i := range l.fields {
		f := &l.fields[i]
		value := v.FieldByIndex(f.index)
		var decoded reflect.Value
		if got.IsValid() {
			decoded = got.FieldByIndex(f.index)
		} else if f.mayBeLost(value) {
			return nil, errMustDecode
		}
		part, err := n.annotate(f.layout, value, decoded)
		switch {
		case err != nil:
			return nil, within("."+f.goName, err)
		case f.isEmbedded && part != nil:
			for name, inner := range part.Parts {
				a = a.withPart(name, inner)
			}
			part.Parts = nil
			if !reflect.ValueOf(*part).IsZero() {
				a = a.withPart(embeddedPrefix+f.name, part)
			}
		default:
			a = a.withPart(f.name, part)
		}
	}
	return a, nil
}

// mayBeLost reports whether the codec may omit the field although its value v is not zero.
func (f *fieldLayout) mayBeLost(v reflect.Value) bool {
	switch {
	case f.mayOmitAny || f.isEmbedded:
		return !IsZero(v)
	case !f.isOmissible:
		return false
	case f.kind == reflect.Slice || f.kind == reflect.Map:
		return v.Len() == 0 && !v.IsNil()
	}
	return v.IsZero() && !IsZero(v)
}

// IsZero is like reflect.Value.IsZero, but -0 is not zero.
func IsZero(v reflect.Value) bool { return v.IsZero() && !hasNegativeZero(v) }

// hasNegativeZero reports whether a value without pointers has a float with a sign.
func hasNegativeZero(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Float32, reflect.Float64:
		return math.Signbit(v.Float())
	case reflect.Array:
		for i := range v.Len() {
			if hasNegativeZero(v.Index(i)) {
				return true
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if hasNegativeZero(v.Field(i)) {
				return true
			}
		}
	}
	return false
}

func (n *annotator) annotateElements(l *layout, v, got reflect.Value) (a *annotation, _ error) {
	if l.elem.kind == reflect.Uint8 && l.kind == reflect.Slice && got.IsValid() && bytes.Equal(memoryOf(v), memoryOf(got)) {
		return nil, nil
	}
	for i := range v.Len() {
		var decoded reflect.Value
		if got.IsValid() {
			decoded = got.Index(i)
		}
		part, err := n.annotate(l.elem, v.Index(i), decoded)
		if err != nil {
			return nil, within("[]", err)
		}
		if part != nil {
			a = a.withPart(strconv.Itoa(i), part)
		}
	}
	return a, nil
}

func (n *annotator) annotateEntries(l *layout, v, got reflect.Value) (a *annotation, err error) {
	if v.Len() == 0 {
		return nil, nil
	}
	// Other keys may be equal once they are decoded, or differ from their decoded copies.
	hasPlainKeys := l.key.kind != kindOpaque && IsComparable(l.key.t)
	if !hasPlainKeys && !got.IsValid() {
		return nil, errMustDecode
	}
	decoded, err := l.entriesByName(got)
	if err != nil && l.codec == nil { // CBOR cannot name these keys, but a custom codec can store them
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	l.eachEntry(v, func(key, elem reflect.Value) bool {
		var name string
		var part *annotation
		if name, part, err = n.annotateEntry(l, mapEntry{key, elem}, decoded); err != nil {
			err = within("[]", err)
		}
		a = a.withPart(name, part)
		return err == nil
	})
	return a, err
}

// entriesByName returns the entries of the map m by entryName, or nil if m is invalid.
func (l *layout) entriesByName(m reflect.Value) (map[string]mapEntry, error) {
	if !m.IsValid() {
		return nil, nil
	}
	entries := make(map[string]mapEntry, m.Len())
	for it := m.MapRange(); it.Next(); {
		key := it.Key()
		name, err := l.entryName(key)
		if err != nil {
			return nil, err
		}
		entries[name] = mapEntry{key, it.Value()}
	}
	if len(entries) < m.Len() {
		return nil, fmt.Errorf("two keys of this %s have the same encoding", l.t)
	}
	return entries, nil
}

// annotateEntry returns the name and the annotation of one entry. decoded is a result of entriesByName.
func (n *annotator) annotateEntry(l *layout, e mapEntry, decoded map[string]mapEntry) (name string, a *annotation, err error) {
	var got mapEntry
	if decoded != nil {
		if name, err = l.entryName(e.key); err != nil {
			return "", nil, err
		}
		if got = decoded[name]; !got.key.IsValid() {
			return "", nil, fmt.Errorf("key: %w", errChanges(l.key.t))
		}
	}
	key, err := n.annotate(l.key, e.key, got.key)
	if err != nil {
		return "", nil, err
	}
	if a, err = n.annotate(l.elem, e.elem, got.elem); err != nil {
		return "", nil, err
	}
	if key != nil {
		a = a.orEmpty()
		a.Key = key
	}
	if a != nil && decoded == nil {
		name, err = l.entryName(e.key)
	}
	return name, a, err
}
