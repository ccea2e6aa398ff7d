// Package rings builds each ring once for a whole process. With a hundred members, a ring takes ten
// milliseconds, and the log needs the same ones as the engine.
package rings

import (
	"encoding/binary"
	"runtime"
	"sync"
	"weak"

	"chainmail/internal/fields"
	"chainmail/ring"
)

// made maps the result of describe to a weak pointer to the ring.
var made sync.Map

// Get is [ring.New], but returns an equal ring if one is still in use.
func Get(p ring.Params, members []ring.Member) (*ring.Ring, error) {
	key := describe(p, members)
	if w, ok := made.Load(key); ok {
		if r := w.(weak.Pointer[ring.Ring]).Value(); r != nil {
			return r, nil
		}
	}
	r, err := ring.New(p, members)
	if err != nil {
		return nil, err
	}
	w := weak.Make(r)
	made.Store(key, w)
	runtime.AddCleanup(r, func(key string) { made.CompareAndDelete(key, w) }, key)
	return r, nil
}

func describe(p ring.Params, members []ring.Member) string {
	b := binary.AppendVarint([]byte{p.Hash}, int64(p.VNodes))
	for _, m := range members {
		b = binary.AppendVarint(fields.Append(fields.Append(b, m.ID), m.Zone), int64(m.Weight))
	}
	return string(b)
}
