package codec

import (
	"cmp"
	"reflect"

	"google.golang.org/protobuf/proto"
)

// rewriter changes as little of a value in memory as it can. It does one of three things:
//
//   - With aliases, it copies what is shared.
//   - With the argument want, a decoded copy of the value, it takes over what differs from that.
//   - Otherwise it makes the times portable.
//
// Its methods return the value that replaces v, or an invalid one if v stays.
type rewriter struct {
	page    *Page
	aliases *Aliases
	// isInPlace lets it write through pointers, slices and maps, so that a cache still points into the
	// state. Otherwise it copies those on the way to a change, because other actors may be reading them.
	isInPlace bool
	isCopying bool // the value is inside of one that was shared
}

var unchanged reflect.Value

// set rewrites the addressable v.
func (r rewriter) set(v, want reflect.Value) {
	if out := r.rewrite(r.page.layout, v, want); out.IsValid() {
		v.Set(out)
	}
}

func (r rewriter) rewrite(l *layout, v, want reflect.Value) reflect.Value {
	switch {
	case r.aliases != nil && !l.hasReferences, r.aliases == nil && !want.IsValid() && l.isExact:
		return unchanged
	case isNillable(l.kind) && want.IsValid() && v.IsNil() != want.IsNil():
		return want
	case isNillable(l.kind) && v.IsNil():
		return unchanged
	}
	switch l.kind {
	case kindTime:
		return rewriteTime(v, want)
	case kindOpaque:
		return r.rewriteOpaque(v, want)
	case reflect.Struct:
		return r.rewriteFields(l, v, want)
	case reflect.Array:
		return r.rewriteElements(l, v, want, unchanged)
	case reflect.Interface:
		if want.IsValid() && want.Elem().Type() != v.Elem().Type() {
			return want
		}
		return r.rewrite(layoutOf(l.codec, v.Elem().Type()), v.Elem(), elemOf(want))
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return r.rewriteReference(l, v, want)
	}
	if want.IsValid() && !isSameScalar(v, want) {
		return want
	}
	return unchanged
}

func elemOf(v reflect.Value) reflect.Value {
	if !v.IsValid() {
		return v
	}
	return v.Elem()
}

func rewriteTime(v, want reflect.Value) reflect.Value {
	t := timeOf(v)
	if want.IsValid() {
		if timeOf(want) != t { // Equal ignores what matters here
			return want
		}
	} else if portable, _, _ := portableTime(t); portable != t { // as above
		return reflect.ValueOf(portable) // annotateTime has reported any error
	}
	return unchanged
}

func (r rewriter) rewriteOpaque(v, want reflect.Value) reflect.Value {
	if r.isCopying { // only its methods can copy what it points to
		out := reflect.New(v.Type())
		p := PageOf(r.page.codec, v.Type())
		if b, err := p.Encode(addressableCopy(v).Addr().Interface()); err == nil && p.Decode(b, out.Interface()) == nil {
			return out.Elem()
		}
	}
	if !want.IsValid() {
		return unchanged
	}
	a, b := addressableCopy(v).Addr().Interface(), addressableCopy(want).Addr().Interface()
	m, isMessage := a.(proto.Message) // it has caches, in which a decoded copy differs
	if isMessage && proto.Equal(m, b.(proto.Message)) || reflect.DeepEqual(a, b) {
		return unchanged
	}
	return want
}

func (r rewriter) rewriteFields(l *layout, v, want reflect.Value) (out reflect.Value) {
	for i := range l.fields {
		f := &l.fields[i]
		var wanted reflect.Value
		if want.IsValid() {
			wanted = want.FieldByIndex(f.index)
		}
		if part := r.rewrite(f.layout, v.FieldByIndex(f.index), wanted); part.IsValid() {
			if !out.IsValid() {
				out = addressableCopy(v)
			}
			out.FieldByIndex(f.index).Set(part)
		}
	}
	return out
}

// rewriteReference rewrites a pointer, a slice or a map that is not nil.
func (r rewriter) rewriteReference(l *layout, v, want reflect.Value) reflect.Value {
	if want.IsValid() && l.kind != reflect.Pointer && want.Len() != v.Len() {
		return want
	}
	var out reflect.Value // where changes are written; it is made when the first one comes
	isShared := r.aliases.needsCopy(v)
	switch {
	case isShared:
		r.isCopying = true
		out = shallowCopy(l, v)
		r.aliases.shared[spanOf(out)] = false // what holds the copy may be shared too, and visited again
	case r.isInPlace:
		out = v
	}
	switch l.kind {
	case reflect.Slice:
		out = r.rewriteElements(l, v, want, out)
	case reflect.Map:
		out = r.rewriteEntries(l, v, want, out)
	default:
		if part := r.rewrite(l.elem, v.Elem(), elemOf(want)); part.IsValid() {
			out = orCopy(out, l, v)
			out.Elem().Set(part)
		}
	}
	if out.IsValid() && out.Pointer() == v.Pointer() {
		return unchanged
	}
	return out
}

func (r rewriter) rewriteElements(l *layout, v, want, out reflect.Value) reflect.Value {
	if r.aliases != nil && !l.elem.hasReferences {
		return out
	}
	for i := range v.Len() {
		var wanted reflect.Value
		if want.IsValid() {
			wanted = want.Index(i)
		}
		if part := r.rewrite(l.elem, v.Index(i), wanted); part.IsValid() {
			out = orCopy(out, l, v)
			out.Index(i).Set(part)
		}
	}
	return out
}

func (r rewriter) rewriteEntries(l *layout, v, want, out reflect.Value) reflect.Value {
	type change struct{ oldKey, key, elem reflect.Value }
	var changes []change // v may be out, which must not gain keys during the iteration
	isMatched := true
	l.eachEntry(v, func(key, elem reflect.Value) bool {
		var wanted, newKey reflect.Value
		if want.IsValid() {
			if wanted = want.MapIndex(key); !wanted.IsValid() { // its key is decoded as another one
				isMatched = false
				return false
			}
		} else {
			newKey = r.rewrite(l.key, key, unchanged)
		}
		newElem := r.rewrite(l.elem, elem, wanted)
		if (newKey.IsValid() || newElem.IsValid()) && key.Equal(key) { // nothing can replace the entry of NaN
			oldKey := addressableCopy(key)
			changes = append(changes, change{oldKey, cmp.Or(newKey, oldKey), cmp.Or(newElem, addressableCopy(elem))})
		}
		return true
	})
	if !isMatched {
		return want
	}
	for _, ch := range changes {
		out = orCopy(out, l, v)
		out.SetMapIndex(ch.oldKey, reflect.Value{})
		out.SetMapIndex(ch.key, ch.elem)
	}
	return out
}

// orCopy returns out, or a shallow copy of v if out is invalid.
func orCopy(out reflect.Value, l *layout, v reflect.Value) reflect.Value {
	if out.IsValid() {
		return out
	}
	return shallowCopy(l, v)
}

// shallowCopy returns a copy of an array, or of what a pointer, a slice or a map refers to.
func shallowCopy(l *layout, v reflect.Value) reflect.Value {
	switch l.kind {
	case reflect.Pointer:
		return addressableCopy(v.Elem()).Addr().Convert(l.t)
	case reflect.Slice:
		// Without room to grow, the next append would copy it again.
		out := reflect.MakeSlice(l.t, v.Len(), min(v.Cap(), 2*v.Len()))
		reflect.Copy(out, v)
		return out
	case reflect.Map:
		out := reflect.MakeMapWithSize(l.t, v.Len())
		l.eachEntry(v, func(key, elem reflect.Value) bool {
			out.SetMapIndex(key, elem)
			return true
		})
		return out
	}
	return addressableCopy(v)
}
