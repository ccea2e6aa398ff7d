package actor

import (
	"encoding/binary"
	"iter"
	"reflect"
)

// MapKey lists the types that the keys of a Map may have.
type MapKey interface {
	~string | ~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64
}

// Map is a map with a page for each entry. A change of one entry replicates only that entry. It is
// persisted if it is a field of an actor's state, and is in memory only otherwise. Get and All
// return copies of the values. To change a value, call Set. Entries are sorted by key. A string
// key has at most about 1,000 bytes, because it is part of a page's name.
type Map[K MapKey, V any] struct{ p *pages }

func (m *Map[K, V]) pages() *pages {
	if m.p == nil {
		m.p = empty(m.elem())
	}
	return m.p
}

func (m *Map[K, V]) at() *pages { return m.p }

func (m *Map[K, V]) on(p *pages) {
	if old := m.p; old != nil {
		for _, n := range old.list().all() {
			b, _ := old.get(n)
			p.put(n, recoded[V](p, old, b))
		}
	}
	m.p, p.owner = p, m
}

func (m *Map[K, V]) elem() reflect.Type { return reflect.TypeFor[V]() }

func (m *Map[K, V]) layout() string { return "map " + nameOf(*new(K)) } // differs for string, int and uint keys

// to returns the pages for writing. It panics if m is a copy of a state's container.
func (m *Map[K, V]) to() *pages {
	m.pages().mine(m)
	return m.p
}

// Get returns the value of a key, and reports whether there is one.
func (m *Map[K, V]) Get(k K) (V, bool) {
	var v V
	name := nameOf(k)
	b, ok := m.pages().get(name)
	if ok {
		m.p.decode(name, b, &v)
	}
	return v, ok
}

// Has reports whether the map contains a key.
func (m *Map[K, V]) Has(k K) bool {
	_, ok := m.pages().get(nameOf(k))
	return ok
}

// Set stores a value under a key. If it replaces a value, fields of the old value that this binary
// does not know are preserved.
func (m *Map[K, V]) Set(k K, v V) { m.to().replace(nameOf(k), m.p.encode(&v)) }

// Delete removes a key and reports whether it existed.
func (m *Map[K, V]) Delete(k K) bool {
	if !m.Has(k) {
		return false
	}
	m.to().put(nameOf(k), nil)
	return true
}

// Len returns the number of keys. Like All, its first call in an activation scans all page names.
func (m *Map[K, V]) Len() int { return m.pages().list().n }

// All iterates over the entries in key order. Each value is decoded when the iteration reaches it.
func (m *Map[K, V]) All() iter.Seq2[K, V] { return m.after("") }

// From is like All, but starts at the first key that is not less than k.
func (m *Map[K, V]) From(k K) iter.Seq2[K, V] { return m.after(nameOf(k)) }

func (m *Map[K, V]) after(first string) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		p := m.pages()
		for name, ok := p.list().from(first, false); ok; name, ok = p.list().from(name, true) { // entries may be added or removed meanwhile
			if b, there := p.get(name); there {
				var v V
				p.decode(name, b, &v)
				if !yield(keyOf[K](name), v) {
					return
				}
			}
		}
	}
}

// Clear removes all keys.
func (m *Map[K, V]) Clear() {
	for _, name := range m.to().list().all() {
		m.p.put(name, nil)
	}
}

// nameOf encodes a key as a page name. The encoding preserves the order of the keys.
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

func keyOf[K MapKey](name string) K {
	var k K
	v := reflect.ValueOf(&k).Elem()
	switch {
	case v.Kind() == reflect.String:
		v.SetString(name)
	case len(name) != 8:
		panic(&Error{CodeFailed, "page named " + name + " does not belong to a map with numbers as keys"})
	case v.CanInt():
		v.SetInt(int64(binary.BigEndian.Uint64([]byte(name)) ^ 1<<63))
	default:
		v.SetUint(binary.BigEndian.Uint64([]byte(name)))
	}
	return k
}
