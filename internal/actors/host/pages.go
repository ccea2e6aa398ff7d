package host

import (
	"cmp"
	"reflect"
	"strings"

	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
)

// Pages is the storage of one Map, List, Blob or Log in an actor's state: those pages of the key whose
// names begin with the name of its field. Changes are collected until they are committed or
// undone.
type Pages struct {
	read          func(name string) ([]byte, bool) // ignores the changes in dirty; nil: not attached to a state
	each          func(prefix string) []string     // returns the names of the pages that read can return, unsorted
	codec         codec.Codec
	page          *codec.Page       // encodes the values with codec; nil for bytes
	prefix        string            // common to all names
	merger        *codec.Merger     // preserves unknown fields of the values; nil if they cannot have any
	dirty         map[string][]byte // changed pages by name; nil: removed
	maximum       int64             // maximum size of the state in bytes; 0: unknown
	frozen        bool              // a query is running, so nothing may change
	writtenFrozen bool              // something was changed while frozen

	owner **Pages // the container that uses these pages; copies of it must not write
	names *Names  // sorted index of the entries' names; nil: not built yet
	Header
}

// detachedPages returns in-memory storage for a Map, List or Blob that does not belong to an
// actor. key and value are the type parameters of its Container.
func detachedPages(key, value reflect.Type) *Pages {
	elem := elemOf(key, value)
	empty := emptyPages.Get(elem, func() *Pages {
		p := &Pages{codec: codec.Lossless(elem)}
		if elem != nil {
			p.page = codec.PageOf(p.codec, elem)
		}
		return p
	})
	return empty.detachedLike()
}

var emptyPages schema.Memo[reflect.Type, *Pages] // because handlers make new containers often

// detachedLike returns empty storage in memory with the encoding of p.
func (p *Pages) detachedLike() *Pages { return &Pages{codec: p.codec, page: p.page} }

// Field returns the stored name of the state field whose entries p holds.
func (p *Pages) Field() string { return strings.TrimSuffix(p.prefix, "/") }

// MaxBytes returns the limit for the size of a Blob.
func (p *Pages) MaxBytes() int64 { return cmp.Or(p.maximum, MaxBlob) }

// Get returns the content of a page, and reports whether it exists.
func (p *Pages) Get(name string) ([]byte, bool) { return p.Page(p.prefix + name) }

// Page is Get for the whole name of a page. A Log has pages under two prefixes.
func (p *Pages) Page(name string) ([]byte, bool) {
	if b, ok := p.dirty[name]; ok {
		return b, b != nil
	}
	if p.read == nil {
		return nil, false
	}
	return p.read(name)
}

// Put writes a page. A nil b removes it.
func (p *Pages) Put(name string, b []byte) {
	p.updateIndex(name, b != nil)
	p.SetPage(p.prefix+name, b)
}

// SetPage is Put for the whole name of a page. It does not update Names.
func (p *Pages) SetPage(name string, b []byte) {
	if p.frozen {
		p.writtenFrozen = true
	}
	if p.dirty == nil {
		p.dirty = map[string][]byte{}
	}
	p.dirty[name] = b
}

// Replace writes the encoded value of a Map or List entry. It preserves those struct fields of the
// old value that this program does not know.
func (p *Pages) Replace(name string, b []byte) {
	if p.merger != nil {
		if old, ok := p.Get(name); ok {
			b = p.page.KeepUnknown(p.merger, old, b)
		}
	}
	p.Put(name, b)
}

// updateIndex keeps the sorted set of entry names, if it was built, up to date after an entry was
// added or removed.
func (p *Pages) updateIndex(name string, exists bool) {
	switch {
	case p.names == nil:
	case exists:
		p.names.add(name)
	default:
		p.names.remove(name)
	}
}

// Names returns the sorted names of the entries of the Map, List or Blob. It builds the set on
// first use.
func (p *Pages) Names() *Names {
	if p.names != nil {
		return p.names
	}
	var all []string
	if p.each != nil {
		for _, n := range p.each(p.prefix) {
			if _, changed := p.dirty[n]; !changed {
				all = append(all, strings.TrimPrefix(n, p.prefix))
			}
		}
	}
	for n, b := range p.dirty {
		if b != nil {
			all = append(all, strings.TrimPrefix(n, p.prefix))
		}
	}
	p.names = namesOf(all)
	return p.names
}

// undo drops all changes that are not committed.
func (p *Pages) undo() {
	for n := range p.dirty {
		_, had := p.read(n)
		p.updateIndex(strings.TrimPrefix(n, p.prefix), had)
	}
	p.dirty = emptied(p.dirty)
	p.writtenFrozen = false
	p.Header = Header{}
}

// Encode encodes the value of a Map or List entry. It panics if that fails, which stops the
// handler and undoes its changes. The types of the values were checked when the actor type was
// defined.
func (p *Pages) Encode(v any) []byte {
	b, err := p.page.Encode(v)
	if err != nil {
		Fail("page of %s: %v", p.prefix, err)
	}
	return b
}

// Decode decodes a page into the value that v points to. Like Encode, it panics if that fails.
func (p *Pages) Decode(b []byte, v any) {
	if err := p.page.Decode(b, v); err != nil {
		Fail("page of %s: %v", p.prefix, err)
	}
}
