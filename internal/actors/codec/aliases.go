package codec

import (
	"cmp"
	"reflect"
	"slices"
	"sync"
)

// span is the memory from start to before end.
type span struct{ start, end uintptr }

// spanOf returns the memory that can be changed through a pointer, a slice or a map. That of a slice
// includes its capacity, to which append writes.
func spanOf(v reflect.Value) span {
	size := uintptr(1) // two maps are the same, or share nothing
	switch v.Kind() {
	case reflect.Pointer:
		size = v.Type().Elem().Size()
	case reflect.Slice:
		size = uintptr(v.Cap()) * v.Type().Elem().Size()
	}
	return span{v.Pointer(), v.Pointer() + size}
}

// Aliases finds the pointers, slices and maps of a state that share memory. No codec keeps that, so a change
// through one of them would reach the others only until the state is loaded again.
//
// Pass it to Page.Fingerprint for each field. If Found then reports true, pass it to Page.Unshare for each.
type Aliases struct {
	root  span
	spans []span
	// shared has the spans that overlap others. The value is true while one reference may still keep it.
	shared map[span]bool
}

var aliasesPool = sync.Pool{New: func() any { return new(Aliases) }}

// NewAliases returns an Aliases for the state that root points to. The caller must call Free.
func NewAliases(root reflect.Value) *Aliases {
	a := aliasesPool.Get().(*Aliases)
	a.root = spanOf(root)
	a.add(a.root)
	return a
}

// Free ends the use of a.
func (a *Aliases) Free() {
	*a = Aliases{spans: a.spans[:0]}
	aliasesPool.Put(a)
}

func (a *Aliases) add(s span) {
	if a != nil && s.start != s.end {
		a.spans = append(a.spans, s)
	}
}

// Found reports whether any memory is shared.
func (a *Aliases) Found() bool {
	slices.SortFunc(a.spans, func(x, y span) int {
		if x.start != y.start {
			return cmp.Compare(x.start, y.start)
		}
		return cmp.Compare(y.end, x.end) // a slice stays, and the pointer to its element gets the copy
	})
	var kept span
	for _, s := range a.spans {
		if s.start >= kept.end {
			kept = s
			continue
		}
		if a.shared == nil {
			a.shared = map[span]bool{}
		}
		a.shared[s] = s == kept && s != a.root
	}
	return a.shared != nil
}

// needsCopy reports whether the pointer, slice or map v must get memory of its own. a may be nil.
func (a *Aliases) needsCopy(v reflect.Value) bool {
	if a == nil {
		return false
	}
	s := spanOf(v)
	mayKeep, isShared := a.shared[s]
	if mayKeep {
		a.shared[s] = false
	}
	return isShared && !mayKeep
}
