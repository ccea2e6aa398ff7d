package rings

import (
	"encoding/binary"
	"runtime"
	"sync"
	"weak"

	"chainmail/internal/binenc"
	"chainmail/ring"
)

var (
	cache    sync.Map   // cacheKey(...) -> weak pointer to the ring
	building sync.Mutex // many members may send the same new placement at once
)

// Get returns the ring of the given members. It builds it with [ring.New] and caches it: equal
// arguments yield the same ring as long as that ring is still referenced.
func Get(p ring.Params, members []ring.Member) (*ring.Ring, error) {
	key := cacheKey(p, members)
	if r := lookup(key); r != nil { // fast path: do not wait while another ring is being built
		return r, nil
	}
	building.Lock()
	defer building.Unlock()
	if r := lookup(key); r != nil {
		return r, nil
	}
	r, err := ring.New(p, members)
	if err != nil {
		return nil, err
	}
	w := weak.Make(r)
	cache.Store(key, w)
	runtime.AddCleanup(r, func(key string) { cache.CompareAndDelete(key, w) }, key)
	return r, nil
}

func lookup(key string) *ring.Ring {
	if w, ok := cache.Load(key); ok {
		return w.(weak.Pointer[ring.Ring]).Value()
	}
	return nil
}

func cacheKey(p ring.Params, members []ring.Member) string {
	b := binary.AppendVarint([]byte{p.Hash}, int64(p.VNodes))
	for _, m := range members {
		b = binary.AppendVarint(binenc.Append(binenc.Append(b, m.ID), m.Zone), int64(m.Weight))
		b = binenc.Append(b, m.TokenSeed)
	}
	return string(b)
}
