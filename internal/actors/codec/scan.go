package codec

import (
	"hash/maphash"
	"math"
	"math/rand/v2"
	"reflect"
	"time"
	"unsafe"
)

// Fingerprint is a hash of a value in memory, and of the addresses of its parts. While it stays the same,
// nothing has changed the value. It is valid in one process. The zero Fingerprint means that it is not known.
type Fingerprint uint64

// Matches reports whether two fingerprints are known and equal.
func (f Fingerprint) Matches(other Fingerprint) bool { return f != 0 && f == other }

// maxScanDepth ends the scan of a value that contains itself. It is above all that checkValue accepts.
const maxScanDepth = 4 * maxDepth

var (
	bytesSeed = maphash.MakeSeed()
	wordSeed  = rand.Uint64()
)

// scanner computes a Fingerprint without allocations.
type scanner struct {
	sum       uint64
	depth     int
	isTooDeep bool
	isPartial bool     // an opaque value has pointers, which the scan has not followed
	aliases   *Aliases // gets the memory that the value refers to; may be nil
}

// add mixes x into the sum. Each step can be inverted, so a change of one word never goes unnoticed. The
// constants are those of SplitMix64.
func (s *scanner) add(x uint64) {
	x ^= s.sum
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	s.sum = x ^ x>>31 + wordSeed
}

// descend reports whether the scan may go one level deeper. If so, the caller decrements s.depth afterwards.
func (s *scanner) descend() bool {
	if s.depth == maxScanDepth {
		s.isTooDeep = true // for all other branches too, which could take exponential time
	}
	if !s.isTooDeep {
		s.depth++
	}
	return !s.isTooDeep
}

func (s *scanner) scan(l *layout, v reflect.Value) {
	switch l.kind {
	case reflect.String:
		s.add(maphash.String(bytesSeed, v.String()))
	case kindTime:
		s.add(maphash.Comparable(bytesSeed, timeOf(v)))
	case reflect.Struct:
		for i := range l.fields {
			s.scan(l.fields[i].layout, v.FieldByIndex(l.fields[i].index))
		}
	case reflect.Array:
		for i := range v.Len() {
			s.scan(l.elem, v.Index(i))
		}
	case reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface:
		if v.IsNil() {
			s.add(0)
		} else if s.descend() {
			s.scanTarget(l, v)
			s.depth--
		}
	default:
		s.scanMemory(v)
	}
}

// scanTarget scans what v refers to. v is not nil.
func (s *scanner) scanTarget(l *layout, v reflect.Value) {
	if l.kind == reflect.Interface {
		s.add(uint64(reflect.ValueOf(v.Elem().Type()).Pointer()))
		s.scan(layoutOf(l.codec, v.Elem().Type()), v.Elem())
		return
	}
	s.add(uint64(v.Pointer()))
	s.aliases.add(spanOf(v))
	switch l.kind {
	case reflect.Pointer:
		s.scan(l.elem, v.Elem())
	case reflect.Slice:
		s.add(uint64(v.Len()))
		if l.elem.isFlat || l.elem.kind == reflect.Uint8 {
			s.add(maphash.Bytes(bytesSeed, memoryOf(v)))
			return
		}
		for i := range v.Len() {
			s.scan(l.elem, v.Index(i))
		}
	case reflect.Map:
		before := s.sum
		var entries uint64 // a sum, because their order is random
		l.eachEntry(v, func(key, elem reflect.Value) bool {
			s.sum = before
			s.scan(l.key, key)
			s.scan(l.elem, elem)
			entries += s.sum
			return true
		})
		s.sum = before
		s.add(entries)
	}
}

// memoryOf returns the bytes of a slice whose elements have no pointers.
func memoryOf(slice reflect.Value) []byte {
	return unsafe.Slice((*byte)(slice.UnsafePointer()), uintptr(slice.Len())*slice.Type().Elem().Size())
}

// scanMemory scans a scalar or an opaque value, with its unexported fields. It follows no pointer
// and reads no map. Those may lead to what other goroutines change, such as a registry.
func (s *scanner) scanMemory(v reflect.Value) {
	switch kind := v.Kind(); {
	case v.CanInt():
		s.add(uint64(v.Int()))
	case v.CanUint():
		s.add(v.Uint())
	case v.CanFloat():
		s.add(math.Float64bits(v.Float()))
	case kind == reflect.String:
		s.add(maphash.String(bytesSeed, v.String()))
	case kind == reflect.Struct:
		for i := range v.NumField() {
			s.scanMemory(v.Field(i))
		}
	case v.IsZero():
		s.add(0)
	case kind == reflect.Bool:
		s.add(1)
	case kind == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8:
		s.add(uint64(v.Pointer()))
		s.add(maphash.Bytes(bytesSeed, memoryOf(v)))
	case kind == reflect.Slice || kind == reflect.Array:
		s.add(uint64(v.Len()) + 1)
		if s.descend() {
			for i := range v.Len() {
				s.scanMemory(v.Index(i))
			}
			s.depth--
		}
	case v.Type() == reflect.TypeFor[*time.Location](): // it never changes
		s.add(uint64(v.Pointer()))
	default:
		s.add(1)
		s.isPartial = true
	}
}
