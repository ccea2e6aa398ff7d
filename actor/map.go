package actor

import (
	"encoding/binary"
	"fmt"
	"iter"
	"reflect"

	"chainmail/internal/actors/host"
)

// MapKey lists the types that the keys of a Map may have.
type MapKey interface {
	~string | ~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64
}

// Map is a map for an actor's state, with a page for each entry, so that a change of one entry
// replicates only that entry. It is persisted if it is a field of an actor's state, and is in
// memory only otherwise. Get and All return copies of the values. To change a value, call Set.
// Entries are sorted by key. A string key has at most about 1,000 bytes, because it is part of a
// page's name.
type Map[K MapKey, V any] struct{ container[K, V] }

type container[K, V any] = host.Container[K, V]

// Get returns the value of a key, and reports whether there is one.
func (m *Map[K, V]) Get(k K) (V, bool) {
	var v V
	name := nameOf(k)
	b, ok := host.Read(&m.container).Get(name)
	if ok {
		host.Read(&m.container).Decode(b, &v)
	}
	return v, ok
}

// Has reports whether the map contains a key.
func (m *Map[K, V]) Has(k K) bool {
	_, ok := host.Read(&m.container).Get(nameOf(k))
	return ok
}

// Set stores a value under a key. If it replaces a value, fields of the old value that this binary
// does not know are preserved.
func (m *Map[K, V]) Set(k K, v V) {
	p := host.Write(&m.container)
	p.Replace(nameOf(k), p.Encode(&v))
}

// Delete removes a key and reports whether it existed.
func (m *Map[K, V]) Delete(k K) bool {
	if !m.Has(k) {
		return false
	}
	host.Write(&m.container).Put(nameOf(k), nil)
	return true
}

// Len returns the number of keys. Like All, its first call in an activation scans all page names.
func (m *Map[K, V]) Len() int { return host.Read(&m.container).Names().Len() }

// All iterates over the entries in key order. Each value is decoded when the iteration reaches it.
func (m *Map[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { yieldEntries(m, "", (*host.Names).From, (*host.Names).After, yield) }
}

// From iterates over the entries in key order, starting at the first key that is not less than k.
func (m *Map[K, V]) From(k K) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		yieldEntries(m, nameOf(k), (*host.Names).From, (*host.Names).After, yield)
	}
}

// Backward iterates over the entries in descending key order.
func (m *Map[K, V]) Backward() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { yieldEntries(m, "", lastName, (*host.Names).Before, yield) }
}

// Before iterates over the entries in descending key order, starting at the last key that is less than k.
func (m *Map[K, V]) Before(k K) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		yieldEntries(m, nameOf(k), (*host.Names).Before, (*host.Names).Before, yield)
	}
}

// A step returns the name of the page that an iteration visits next, given a position.
type step func(all *host.Names, position string) (name string, ok bool)

func lastName(all *host.Names, _ string) (string, bool) { return all.Last() }

// yieldEntries yields the entries of a Map. It looks up the next name each time, because entries may be
// added or removed during the iteration.
func yieldEntries[K MapKey, V any](m *Map[K, V], start string, first, next step, yield func(K, V) bool) {
	p := host.Read(&m.container)
	for name, ok := first(p.Names(), start); ok; name, ok = next(p.Names(), name) {
		if b, there := p.Get(name); there {
			k, err := keyOf[K](name)
			if err != nil {
				host.Fail("key in map %s: %v; if its type has changed, convert it with Options.Migrate", p.Field(), err)
			}
			var v V
			p.Decode(b, &v)
			if !yield(k, v) {
				return
			}
		}
	}
}

// Clear removes all keys.
func (m *Map[K, V]) Clear() {
	p := host.Write(&m.container)
	for _, name := range p.Names().All() {
		p.Put(name, nil)
	}
}

// nameOf encodes a Map key as the name of its page, or an indexed value as its term. The encoding
// preserves the order.
func nameOf[K MapKey](k K) string {
	v := reflect.ValueOf(k)
	switch {
	case v.Kind() == reflect.String:
		return v.String()
	case v.CanInt():
		return string(binary.BigEndian.AppendUint64(nil, uint64(v.Int())^1<<63))
	}
	return string(binary.BigEndian.AppendUint64(nil, v.Uint()))
}

// keyOf is the inverse of nameOf. It fails if name was written for another type, whose value K
// cannot hold.
func keyOf[K MapKey](name string) (k K, _ error) {
	v := reflect.ValueOf(&k).Elem()
	if v.Kind() == reflect.String {
		v.SetString(name)
		return k, nil
	}
	if len(name) == 8 {
		switch n := binary.BigEndian.Uint64([]byte(name)); {
		case v.CanInt() && !v.OverflowInt(int64(n^1<<63)):
			v.SetInt(int64(n ^ 1<<63))
			return k, nil
		case v.CanUint() && !v.OverflowUint(n):
			v.SetUint(n)
			return k, nil
		}
	}
	return k, fmt.Errorf("%q is not an encoded number of type %s", name, v.Kind())
}
