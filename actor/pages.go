package actor

import (
	"reflect"
	"strings"
	"sync"
)

// pages gives a container access to its part of a key's pages: those whose names begin with the
// name of its field. Changes are collected until they are committed or undone.
type pages struct {
	read    func(name string) ([]byte, bool) // returns a page without the changes in dirty; nil: not attached to a state
	each    func(prefix string) []string     // returns the names of the pages that read can return, unsorted
	codec   Codec
	prefix  string            // common to all names
	merger  *fieldMerger      // preserves unknown fields of the values; nil if they cannot have any
	elem    reflect.Type      // of the values
	dirty   map[string][]byte // changed pages by name; nil: removed
	maximum int64             // maximum size of the state in bytes; 0: unknown
	frozen  bool              // a query is running, so nothing may change
	broken  bool              // something was changed while frozen

	owner any    // the container that uses these pages; copies of it must not write
	names *names // sorted index of the entries' names; nil: not built yet
	head
}

// head is the decoded header page of a List or a Blob, which is the page with the empty name. It
// is stored in pages rather than in the container, so that a copy of the container sees later
// changes.
type head struct {
	decoded bool   // the other fields are valid
	lo, hi  uint64 // numbers of the elements of a List: lo to hi-1
	size    int64  // of a Blob
}

// empty returns the pages of a container that does not belong to an actor. elem is the type of its
// values, or nil for bytes.
func empty(elem reflect.Type) *pages {
	c, ok := fittingCodecs.Load(elem)
	if !ok {
		c = fittingCodec(elem)
		fittingCodecs.Store(elem, c)
	}
	return &pages{codec: c.(Codec)}
}

var fittingCodecs sync.Map // of reflect.Type to Codec, because handlers make new containers often

// fittingCodec returns a codec that encodes values of type elem without loss. A new container
// needs one, because it may later be assigned to a state that uses any codec.
func fittingCodec(elem reflect.Type) Codec {
	switch {
	case elem == nil:
	case embeds(elem) && misfit(CBOR, elem, nil) == "":
		// elem may be a proto.Message only by embedding one. Protobuf would drop its other fields.
	case whole(Protobuf, elem):
		return Protobuf
	case misfit(CBOR, elem, nil) != "" && misfit(JSON, elem, nil) == "":
		return JSON
	}
	return CBOR
}

func (p *pages) get(name string) ([]byte, bool) {
	name = p.prefix + name
	if b, ok := p.dirty[name]; ok {
		return b, b != nil
	}
	if p.read == nil {
		return nil, false
	}
	return p.read(name)
}

// put writes a page. A nil b removes it.
func (p *pages) put(name string, b []byte) {
	if p.frozen {
		p.broken = true
	}
	if p.dirty == nil {
		p.dirty = map[string][]byte{}
	}
	p.note(name, b != nil)
	p.dirty[p.prefix+name] = b
}

// replace writes a value. If the entry exists, its unknown fields are kept.
func (p *pages) replace(name string, b []byte) {
	if p.merger != nil {
		if old, ok := p.get(name); ok {
			b = p.merger.keep(p.elem, old, b)
		}
	}
	p.put(name, b)
}

// note updates the index p.names, if it exists, after an entry was added or removed.
func (p *pages) note(name string, there bool) {
	switch {
	case p.names == nil:
	case there:
		p.names.add(name)
	default:
		p.names.remove(name)
	}
}

// list returns the sorted index of the entries' names, which it builds on first use.
func (p *pages) list() *names {
	if p.names != nil {
		return p.names
	}
	var all []string
	if p.each != nil {
		for _, n := range p.each(p.prefix) {
			if b, ok := p.dirty[n]; !ok || b != nil {
				all = append(all, strings.TrimPrefix(n, p.prefix))
			}
		}
	}
	for n, b := range p.dirty {
		if b == nil {
			continue
		}
		if p.read != nil {
			if _, ok := p.read(n); ok {
				continue // listed already
			}
		}
		all = append(all, strings.TrimPrefix(n, p.prefix))
	}
	p.names = namesOf(all)
	return p.names
}

// undo drops all changes that are not committed.
func (p *pages) undo() {
	for n := range p.dirty {
		_, had := p.read(n)
		p.note(strings.TrimPrefix(n, p.prefix), had)
	}
	p.dirty = emptied(p.dirty)
	p.broken, p.head = false, head{}
}

// mine panics, which fails the handler, if c is a copy of the state's container that owns p. Only
// the original may write.
func (p *pages) mine(c box) {
	if p.read != nil && p.owner != any(c) {
		panic(&Error{CodeFailed, "a copy of the container " + strings.TrimSuffix(p.prefix, "/") + " was changed; use a pointer to the original, or a new container"})
	}
}

// encode and decode panic if a value cannot be encoded or decoded. That stops the handler and
// undoes its changes. The types of the values were checked when the actor type was defined.
func (p *pages) encode(v any) []byte {
	b, err := p.codec.Marshal(v)
	if err != nil {
		panic(&Error{CodeFailed, "page of " + p.prefix + ": " + err.Error()})
	}
	if b == nil {
		b = []byte{}
	}
	return b
}

func (p *pages) decode(name string, b []byte, v any) {
	if err := p.codec.Unmarshal(b, v); err != nil {
		panic(&Error{CodeFailed, "page of " + p.prefix + ": " + err.Error()})
	}
}

// recoded converts the entry b from the codec of old to the codec of p.
func recoded[V any](p, old *pages, b []byte) []byte {
	if b == nil { // a stored page without bytes; nil would remove the entry
		b = []byte{}
	}
	if reflect.TypeOf(p.codec) == reflect.TypeOf(old.codec) {
		return b
	}
	var v V
	old.decode("", b, &v)
	return p.encode(&v)
}

// box is the interface of the containers Map, List and Blob: state fields that span several pages.
type box interface {
	// on attaches the container to a key's pages. If it held values in memory only, they are
	// written there. If that panics, the container is not attached.
	on(p *pages)
	// at returns the pages that it is attached to.
	at() *pages
	// elem returns the type of the values, or nil for bytes.
	elem() reflect.Type
	// layout identifies how the container names its pages. Containers with different layouts
	// cannot read each other's pages.
	layout() string
}
