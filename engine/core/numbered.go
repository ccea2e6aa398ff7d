package core

import (
	"maps"
	"slices"
)

// numbered is a map for things that come and go with every write. Most of them find a place in a
// small array, which is faster than Go's map. The zero value is empty.
type numbered[T any] struct {
	near [1 << nearBits]struct {
		number uint64
		thing  *T
	}
	taken int           // places of near
	far   map[uint64]*T // those whose place was taken
}

const nearBits = 7

// nearPlace returns the index in near for a number. A Core counts its operations in steps of
// Shares. Such numbers get neighbouring places, which saves reads from memory. Numbers that are
// counted in steps of 1 also use all places.
func nearPlace(number uint64) uint64 {
	const places = 1 << nearBits
	return (number/Shares + number%Shares*(places/Shares)) % places
}

func (m *numbered[T]) len() int { return m.taken + len(m.far) }

// get returns nil for a number that is not there.
func (m *numbered[T]) get(number uint64) *T {
	if p := &m.near[nearPlace(number)]; p.number == number && p.thing != nil {
		return p.thing
	}
	if len(m.far) == 0 {
		return nil
	}
	return m.far[number]
}

// add adds a thing. Its number must not be present.
func (m *numbered[T]) add(number uint64, thing *T) {
	if p := &m.near[nearPlace(number)]; p.thing == nil {
		p.number, p.thing = number, thing
		m.taken++
		return
	}
	if m.far == nil {
		m.far = map[uint64]*T{}
	}
	m.far[number] = thing
}

func (m *numbered[T]) remove(number uint64) {
	if p := &m.near[nearPlace(number)]; p.number == number && p.thing != nil {
		p.thing = nil
		m.taken--
	} else if len(m.far) > 0 {
		delete(m.far, number)
	}
}

// all returns the things in any order.
func (m *numbered[T]) all() []*T {
	out := slices.Collect(maps.Values(m.far))
	for _, p := range m.near {
		if p.thing != nil {
			out = append(out, p.thing)
		}
	}
	return out
}
