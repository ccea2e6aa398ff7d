package codec

import (
	"cmp"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"chainmail/internal/actors/schema"
)

var timeType = reflect.TypeFor[time.Time]()

// layout describes the values of one Go type as one codec sees them. The walks of scan.go, annotate.go and
// rewrite.go follow it, and so they skip the parts of a value that cannot concern them.
type layout struct {
	t     reflect.Type
	codec Codec // CBOR or JSON; nil if its rules are not known

	kind      reflect.Kind // that of t, or else kindTime or kindOpaque
	key, elem *layout
	fields    []fieldLayout // those that are stored; if it is opaque, see exportedTimes

	isExact       bool      // each value is decoded as it was encoded
	isFlat        bool      // it is exact, and its memory has no pointers
	hasReferences bool      // two values may share memory that can change
	entries       sync.Pool // of *mapEntry, if t is a map
}

// The kinds of a layout that package reflect lacks.
const (
	kindTime   = reflect.UnsafePointer + 1 + iota
	kindOpaque // only its own methods or a custom codec know what is stored of it
)

// fieldLayout is a stored field of a struct, or of a struct that it embeds by value.
type fieldLayout struct {
	*layout
	name        string // as CBOR or JSON encodes it, or else goName
	goName      string
	index       []int // see reflect.Value.FieldByIndex
	isEmbedded  bool  // the codec treats its fields as those of the outer struct
	isOmissible bool  // it has the option omitempty or omitzero
	mayOmitAny  bool  // the codec may omit any value, for example because its method IsZero says so
}

var (
	layouts   sync.Map   // of codecType to *layout; all of them are complete
	layoutsMu sync.Mutex // held while layouts are built
)

// layoutOf returns the layout of t for c, which is CBOR, JSON, or nil for any other encoding.
func layoutOf(c Codec, t reflect.Type) *layout {
	if l, ok := layouts.Load(codecType{c, t}); ok {
		return l.(*layout)
	}
	layoutsMu.Lock()
	defer layoutsMu.Unlock()
	b := layoutBuilder{codec: c, begun: map[reflect.Type]*layout{}}
	l := b.build(t)
	for t, l := range b.begun {
		layouts.LoadOrStore(codecType{c, t}, l)
	}
	return l
}

type layoutBuilder struct {
	codec Codec
	begun map[reflect.Type]*layout
}

func (b *layoutBuilder) build(t reflect.Type) *layout {
	if l := b.begun[t]; l != nil {
		return l
	}
	// A type that contains itself sees these flags before they are final, so they promise nothing.
	l := &layout{t: t, codec: b.codec, kind: t.Kind(), hasReferences: true}
	b.begun[t] = l
	switch {
	case t == timeType:
		l.kind = kindTime
	case isOpaque(b.codec, t):
		l.kind = kindOpaque
	}
	switch l.kind {
	case kindTime:
		l.hasReferences = false
	case kindOpaque:
		l.hasReferences = !IsComparable(t)
		l.fields = exportedTimes(t)
	case reflect.Interface:
	case reflect.Pointer:
		l.elem = b.build(t.Elem())
		l.isExact = l.elem.isExact && !isNillable(l.elem.kind) // null is decoded as a nil pointer
	case reflect.Slice:
		l.elem = b.build(t.Elem())
		l.isExact = l.elem.isExact
	case reflect.Map:
		l.key = b.build(t.Key())
		l.elem = b.build(t.Elem())
		l.isExact = l.key.isExact && !l.key.hasReferences && l.elem.isExact
	case reflect.Array:
		l.elem = b.build(t.Elem())
		l.isExact = l.elem.isExact
		l.isFlat = l.elem.isFlat
		l.hasReferences = l.elem.hasReferences
	case reflect.Struct:
		b.buildStruct(l)
	case reflect.String:
		l.isExact = b.codec == CBOR // JSON replaces invalid UTF-8
		l.hasReferences = false
	default:
		l.isExact = b.codec != nil
		l.isFlat = l.isExact
		l.hasReferences = false
	}
	return l
}

func (b *layoutBuilder) buildStruct(l *layout) {
	hasAllFields := b.addFields(l, l.t, nil)
	all := func(holds func(fieldLayout) bool) bool {
		return !slices.ContainsFunc(l.fields, func(f fieldLayout) bool { return !holds(f) })
	}
	l.isExact = all(func(f fieldLayout) bool {
		isOmittedOnlyIfZero := !f.isOmissible || IsComparable(f.t) || f.kind == reflect.Pointer
		return f.isExact && isOmittedOnlyIfZero && !f.mayOmitAny && !f.isEmbedded
	})
	l.isFlat = l.isExact && hasAllFields && all(func(f fieldLayout) bool { return f.isFlat })
	l.hasReferences = !all(func(f fieldLayout) bool { return !f.hasReferences })
}

// addFields adds the stored fields of t to l, and reports whether those are all. t is the type of l, or
// one that it embeds at index.
func (b *layoutBuilder) addFields(l *layout, t reflect.Type, index []int) (hasAll bool) {
	hasAll = true
	for f := range t.Fields() {
		if !isStored(b.codec, f) {
			hasAll = false
			continue
		}
		tag := tagOf(b.codec, f)
		name := tag.Name
		if b.codec == nil { // its tags, and what it does with embedded structs, are not known
			name = f.Name
		}
		x := fieldLayout{
			layout: b.build(f.Type), name: cmp.Or(name, f.Name), goName: f.Name, index: slices.Concat(index, f.Index),
			isEmbedded:  f.Anonymous && name == "" && schema.Deref(f.Type).Kind() == reflect.Struct,
			isOmissible: tag.IsOmissible(),
		}
		x.mayOmitAny = tag.Has("omitzero") && x.kind != kindTime &&
			implements(f.Type, reflect.TypeFor[interface{ IsZero() bool }]())
		if x.isEmbedded && embedsType(schema.Deref(f.Type), t, nil) { // its fields would have the names of those of t
			x.isEmbedded = false
			x.mayOmitAny = true
		}
		// Only the fields of an unexported struct can be set, not the struct.
		if x.kind == reflect.Struct && (x.isEmbedded || !f.IsExported()) {
			hasAll = b.addFields(l, f.Type, x.index) && hasAll
			continue
		}
		l.fields = append(l.fields, x)
	}
	return hasAll
}

// embedsType reports whether t is the struct target, or embeds it at any depth.
func embedsType(t, target reflect.Type, enclosing []reflect.Type) bool {
	return t == target || !slices.Contains(enclosing, t) && anyField(t, func(f reflect.StructField) bool {
		return f.Anonymous && embedsType(schema.Deref(f.Type), target, append(enclosing, t))
	})
}

// exportedTimes returns the exported fields of an opaque type that are times. Such a type often just embeds
// a time, whose methods store the offset and not the name of its zone.
func exportedTimes(t reflect.Type) (times []fieldLayout) {
	if t.Kind() != reflect.Struct {
		return nil
	}
	for f := range t.Fields() {
		if f.Type == timeType && f.IsExported() {
			times = append(times, fieldLayout{name: f.Name, goName: f.Name, index: f.Index})
		}
	}
	return times
}

// isStored reports whether the value of a field has to survive. c is CBOR, JSON or nil.
func isStored(c Codec, f reflect.StructField) bool {
	if c == nil {
		return f.IsExported() && f.Tag.Get("page") != "-" && HoldsData(f)
	}
	return isEncoded(c, f) && (f.IsExported() || f.Type.Kind() == reflect.Struct)
}

// isOpaque reports whether the fields of a type do not tell what c stores of it. c is CBOR, JSON or nil.
func isOpaque(c Codec, t reflect.Type) bool {
	switch {
	case t.Kind() == reflect.Pointer:
		return false
	case c == JSON:
		return encodesItself(c, t) || decodesItself(t)
	case c == CBOR:
		return encodesItself(c, t) || HasOwnEncoding(c, t) || implements(t, reflect.TypeFor[cbor.Unmarshaler]())
	}
	return anyField(t, func(f reflect.StructField) bool {
		return !f.IsExported() && f.Tag.Get("page") != "-" && HoldsData(f)
	})
}

func isNillable(k reflect.Kind) bool {
	return k == reflect.Pointer || k == reflect.Slice || k == reflect.Map || k == reflect.Interface
}

// mapEntry holds an addressable copy of one entry of a map.
type mapEntry struct{ key, elem reflect.Value }

// eachEntry calls f for the entries of the map m until it returns false. Its arguments are addressable
// copies, which the next call overwrites. It allocates nothing.
func (l *layout) eachEntry(m reflect.Value, f func(key, elem reflect.Value) bool) {
	e, ok := l.entries.Get().(*mapEntry)
	if !ok {
		e = &mapEntry{reflect.New(l.key.t).Elem(), reflect.New(l.elem.t).Elem()}
	}
	var it reflect.MapIter
	for it.Reset(m); it.Next(); {
		e.key.SetIterKey(&it)
		e.elem.SetIterValue(&it)
		if !f(e.key, e.elem) {
			break
		}
	}
	e.key.SetZero()
	e.elem.SetZero()
	l.entries.Put(e)
}

// addressableCopy returns a shallow copy of v that can be set.
func addressableCopy(v reflect.Value) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	return out
}

func timeOf(v reflect.Value) time.Time {
	t, _ := reflect.TypeAssert[time.Time](v)
	return t
}

// setTime sets the addressable v without an allocation.
func setTime(v reflect.Value, t time.Time) { *v.Addr().Interface().(*time.Time) = t }
