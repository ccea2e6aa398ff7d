package host

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
)

// Container links a collection in an actor's state (an actor.Map, List, Blob or Log) to the pages that
// store its entries. These types embed it under an unexported alias, which lets this package find
// them in a state by reflection. K is the type of a Map's keys, or ListKey, BlobKey or LogKey. V is the
// type of the values.
type Container[K, V any] struct{ p *Pages }

// ListKey, BlobKey and LogKey are marker types: as the key type of a Container, they make it an actor.List,
// an actor.Blob or an actor.Log. These kinds have a header page, whose name is empty.
type (
	ListKey struct{}
	BlobKey struct{}
	LogKey  struct{}
)

// MaxBlob is the maximum size of an actor.Blob that is not part of an actor's state. It bounds
// what Blob.Bytes allocates.
const MaxBlob = 1 << 30

// anyContainer is a state field that spans several pages (an actor.Map, List or Blob), whatever
// its type parameters are.
type anyContainer interface {
	// slot returns the field that points to the container's pages. It also identifies the container.
	slot() **Pages
	// types returns the type parameters of the Container.
	types() (key, value reflect.Type)
}

// The results of layoutOf. The first word of each is the kind of the container. They are
// stored in the Raft log, as part of membership.KindContainer, so their spelling never changes.
const (
	blobLayout      = "blob"
	listLayout      = "list"
	logLayout       = "log"
	intMapLayout    = "map of int"
	uintMapLayout   = "map of uint"
	stringMapLayout = "map of string"
)

func (c *Container[K, V]) slot() **Pages { return &c.p }

func (c *Container[K, V]) types() (key, value reflect.Type) {
	return reflect.TypeFor[K](), reflect.TypeFor[V]()
}

// elemOf returns the type of a container's values, or nil for bytes.
func elemOf(key, value reflect.Type) reflect.Type {
	if key == reflect.TypeFor[BlobKey]() {
		return nil
	}
	return value
}

// layoutOf identifies how a container names its pages. Containers with different layouts
// cannot read each other's pages.
func layoutOf(c anyContainer) string {
	key, _ := c.types()
	switch k := reflect.Zero(key); {
	case k.Type() == reflect.TypeFor[ListKey]():
		return listLayout
	case k.Type() == reflect.TypeFor[BlobKey]():
		return blobLayout
	case k.Type() == reflect.TypeFor[LogKey]():
		return logLayout
	case k.CanInt():
		return intMapLayout
	case k.CanUint():
		return uintMapLayout
	}
	return stringMapLayout
}

// Read returns the pages that store the entries of a Map, List or Blob, for reading. A container
// that belongs to no state gets pages in memory.
func Read[K, V any](c *Container[K, V]) *Pages {
	if c.p == nil {
		c.p = detachedPages(c.types())
	}
	return c.p
}

// Write returns the pages that store the entries of a Map, List or Blob, for changing them. It
// panics, which fails the handler, if c is a copy of a state's container. Only the original may
// write.
func Write[K, V any](c *Container[K, V]) *Pages {
	p := Read(c)
	isInState := p.read != nil
	if isInState && p.owner != c.slot() {
		Fail("a copy of the container %s was changed; use a pointer to the original, or a new container", p.Field())
	}
	return p
}

// ElementsWith returns the indexes of the elements of a state's List whose stored form contains text. It decodes
// none. The result includes those that are missing, so that reading them fails.
func ElementsWith(list anyContainer, text []byte) (indexes []uint64) {
	p := *list.slot()
	p.DecodeListHeader()
	for i := p.Lo; i < p.Hi; i++ {
		if page, exists := p.Get(string(binary.BigEndian.AppendUint64(nil, i))); !exists || bytes.Contains(page, text) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// attach makes the Map, List or Blob c store its entries in the pages p, and copies its existing
// entries there. If that panics, c is not attached.
func attach(c anyContainer, p *Pages) {
	p.Header = Header{} // it is decoded again from the copied page
	if old := *c.slot(); old != nil {
		copyEntries(c, p, old)
	}
	*c.slot() = p
	p.owner = c.slot()
}

// copyEntries copies the pages of the container c from src to dst, in the codec of dst.
func copyEntries(c anyContainer, dst, src *Pages) {
	layout := layoutOf(c)
	if layout == blobLayout { // outside a state, a Blob has a higher limit
		src.DecodeBlobHeader()
		if src.Size > dst.MaxBytes() {
			Fail("field %s: a blob would be %d bytes; at most %d are allowed", dst.Field(), src.Size, dst.MaxBytes())
		}
	}
	elem := elemOf(c.types())
	changesCodec := elem != nil && reflect.TypeOf(dst.codec) != reflect.TypeOf(src.codec)
	for _, name := range src.Names().All() {
		b, _ := src.Get(name)
		isHeader := name == "" && layout == listLayout // no codec has written it
		if changesCodec && !isHeader {
			v := reflect.New(elem).Interface()
			src.Decode(b, v)
			b = dst.Encode(v)
		} else if b == nil { // a stored page without bytes; nil would remove the entry
			b = []byte{}
		}
		dst.Put(name, b)
	}
}

// Fail ends the running handler with an error, by panicking. Unlike other panics, it is not logged.
func Fail(format string, args ...any) { panic(protocol.Errorf(protocol.AppFailed, format, args...)) }

var encodableTypes sync.Map // of reflect.Type to the error of CheckEncodable, or nil

// CheckEncodable returns an error if values of t cannot be encoded with CBOR, or if a field would
// be zero after decoding. The error names the field and the remedy. Results are cached, and it is
// safe for concurrent use.
func CheckEncodable(t reflect.Type) error {
	known, ok := encodableTypes.Load(t)
	if !ok {
		if hasContainer(t) {
			known = fmt.Errorf("%s contains a container, which can only be a field of a state", t)
		} else if why := codec.Problem(codec.CBOR, t); why != "" {
			known = errors.New(why)
		}
		encodableTypes.Store(t, known)
	}
	err, _ := known.(error)
	return err
}
