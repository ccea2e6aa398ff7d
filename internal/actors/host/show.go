package host

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
)

// BlobBlockBytes is the number of bytes of a Blob that one page stores. Smaller blocks have more
// per-page overhead (name and stamp). Larger blocks replicate more bytes for a small change.
const BlobBlockBytes = 4 << 10

// ContainerSummary stands for a Map, List or Blob in the result of ShowState.
type ContainerSummary struct {
	Pages   int             `json:"pages"`             // the number of entries, or of a blob's blocks
	First   uint64          `json:"first,omitempty"`   // the index of a list's first element
	Entries json.RawMessage `json:"entries,omitempty"` // an object, an array, or the bytes of a blob in base64
	Error   string          `json:"error,omitempty"`   // why the entries cannot be shown
}

// Detail says how much ShowState shows of a Map, List or Blob.
type Detail uint8

// The values of Detail.
const (
	WithEntries Detail = iota
	WithoutEntries
)

// LogSummary stands for a Log in the result of ShowState.
type LogSummary struct {
	First uint64 `json:"first"`
	Next  uint64 `json:"next"`
}

// ShownTypes yields the JSON name and the type of each field in the result of ShowState.
func (d *Type) ShownTypes(yield func(string, reflect.Type) bool) {
	for _, f := range d.plan {
		t := f.typ
		if f.isLog {
			t = reflect.TypeFor[LogSummary]()
		} else if f.isContainer {
			t = reflect.TypeFor[ContainerSummary]()
		}
		if f.jsonName != "" && !yield(f.jsonName, t) {
			return
		}
	}
}

// ShowState renders a key's pages as a JSON object: fields with their values, and containers as
// a ContainerSummary or a LogSummary.
func (d *Type) ShowState(pages map[string][]byte, detail Detail) (json.RawMessage, error) {
	if d.IsOld(pages) { // if Migrate fails, ShowFields has wrong zeros, of which JSON cannot warn
		converted, err := d.migratedPages(pages)
		if err != nil {
			return nil, err
		}
		pages = converted
	}
	fields, err := d.ShowFields(pages)
	if err != nil {
		return nil, err
	}
	out := map[string]any{}
	for _, f := range fields {
		switch f.Container {
		case "":
			out[f.Name], err = f.Value()
		case logLayout:
			out[f.Name], err = f.logSummary()
		default:
			out[f.Name] = f.summary(detail)
		}
		if err != nil {
			return nil, err
		}
	}
	return json.Marshal(out)
}

// ShownField is a field of a stored state, which can be rendered as JSON. Values that JSON cannot
// represent are shown as text, unless they may have hidden fields.
type ShownField struct {
	Name      string
	Container string // "map", "list", "blob" or "log"; "" for other fields

	d      *Type
	field  field
	layout string // see anyContainer
	pages  map[string][]byte
}

// ShowFields returns the fields of the state in pages, in the order of their declaration. The tag
// json renames or hides a field; its options do not apply.
func (d *Type) ShowFields(pages map[string][]byte) (fields []ShownField, _ error) {
	if _, err := schemaVersionIn(pages); err != nil {
		return nil, err
	}
	if d.IsNewer(pages) { // the fields may have changed their meaning
		return nil, protocol.Errorf(protocol.AppNewerSchema, "the state has schema version %s of type %s, and this program "+
			"knows only schema version %d; ask a member with the later program",
			pages[schemaPage], d.Name, d.SchemaVersion)
	}
	if d.IsOld(pages) {
		// If Migrate fails, show the old state to help debug it.
		if converted, err := d.migratedPages(pages); err == nil {
			pages = converted
		}
	}
	for _, f := range d.plan {
		if f.jsonName == "" { // hidden by its tag
			continue
		}
		fields = append(fields, d.shownField(f, pages))
	}
	return fields, nil
}

func (d *Type) shownField(f field, pages map[string][]byte) ShownField {
	x := ShownField{Name: f.jsonName, d: d, field: f, pages: pages}
	if f.isContainer {
		x.layout = layoutOf(reflect.New(f.typ).Interface().(anyContainer))
		x.Container, _, _ = strings.Cut(x.layout, " ")
	}
	return x
}

// ReadAll is like Read, but also fails if an entry of a container cannot be decoded. After Read, the
// use of that entry would panic. The type must not need a migration of its entries.
func (d *Type) ReadAll(pages map[string][]byte) (any, error) {
	for _, f := range d.plan {
		if !f.isContainer {
			continue
		}
		x := d.shownField(f, pages)
		if _, err := x.Len(); err != nil {
			return nil, err
		}
		if f.elem == nil { // a blob has plain bytes
			continue
		}
		for _, name := range x.entryNames() {
			if _, err := x.decodePage(name, f.elem); err != nil {
				return nil, err
			}
		}
	}
	return d.Read(pages)
}

// Value returns the value of a field that is not a container.
func (f *ShownField) Value() (json.RawMessage, error) {
	return f.showPage(f.field.name, f.field.typ)
}

func (f *ShownField) summary(detail Detail) ContainerSummary {
	s := ContainerSummary{Pages: len(f.entryNames()), First: f.first()}
	if detail == WithoutEntries {
		return s
	}
	var err error
	s.Entries, err = f.whole()
	if err != nil { // one entry must not hide the other fields, or end a watch
		s.Error = err.Error()
	}
	return s
}

func (f *ShownField) logSummary() (LogSummary, error) {
	b, err := logs.BoundsOf(&Pages{dirty: f.pages}, f.field.name)
	return LogSummary{b.First, b.Next}, err
}

// Len returns the number of entries of a map, a list or a log, or the bytes of a blob. It fails if a header
// cannot be decoded, or if a list lacks elements.
func (f *ShownField) Len() (int64, error) {
	if f.field.isLog {
		bounds, err := f.logSummary()
		return int64(bounds.Next - bounds.First), err
	}
	entries := int64(len(f.entryNames()))
	if f.layout != blobLayout && f.layout != listLayout {
		return entries, nil
	}
	h, err := f.header()
	switch {
	case f.layout == blobLayout:
		return h.Size, err
	case err == nil && uint64(entries) < h.Hi-h.Lo:
		err = kinds.Undecodable(f.prefix(), "the bounds of the stored elements")
	}
	return entries, err
}

// ShownEntry is an entry of a container.
type ShownEntry struct {
	Page  string          // the name of its page; pass it to Entries to continue
	Key   string          // a map's key, a list's index, or the offset of a blob's block
	Value json.RawMessage // a block is a string in base64
}

// Entries yields the entries of a container in their order, starting after the named page. An
// entry that cannot be decoded comes with an error, which does not end the iteration.
func (f *ShownField) Entries(after string) iter.Seq2[ShownEntry, error] {
	return func(yield func(ShownEntry, error) bool) {
		names := slices.DeleteFunc(f.entryNames(), func(name string) bool { return name <= after })
		slices.Sort(names)
		for _, name := range names {
			value, err := f.showPage(name, f.field.elem)
			if !yield(ShownEntry{name, f.showKey(strings.TrimPrefix(name, f.prefix())), value}, err) {
				return
			}
		}
	}
}

// HasPage reports whether a page's name is that of an entry of this container, stored or not.
func (f *ShownField) HasPage(name string) bool { return strings.HasPrefix(name, f.prefix()) }

func (f *ShownField) prefix() string { return f.field.name + "/" }

// entryNames returns the names of the pages that hold a container's entries, unsorted. Those of a log
// are only for Log.Read.
func (f *ShownField) entryNames() (names []string) {
	if f.field.isLog {
		return nil
	}
	prefix := f.prefix()
	for name := range f.pages {
		isHeader := name == prefix && f.layout != stringMapLayout
		if strings.HasPrefix(name, prefix) && !isHeader {
			names = append(names, name)
		}
	}
	return names
}

// showKey undoes the encoding with which package actor names the page of an entry.
func (f *ShownField) showKey(name string) string {
	// Another length means that the program has changed the type of the keys without a migration.
	if f.layout == stringMapLayout || len(name) != 8 {
		return name
	}
	n := binary.BigEndian.Uint64([]byte(name))
	switch f.layout {
	case intMapLayout:
		return strconv.FormatInt(int64(n^1<<63), 10)
	case blobLayout:
		n *= BlobBlockBytes
	}
	return strconv.FormatUint(n, 10)
}

// showPage renders a page that holds a t, or plain bytes if t is nil.
func (f *ShownField) showPage(name string, t reflect.Type) (json.RawMessage, error) {
	if t == nil {
		return json.Marshal(f.pages[name])
	}
	v, err := f.decodePage(name, t)
	if err != nil {
		return nil, err
	}
	return codec.Show(v), nil
}

// decodePage returns a pointer to the t that a page holds.
func (f *ShownField) decodePage(name string, t reflect.Type) (reflect.Value, error) {
	v := reflect.New(t)
	if data, isStored := f.pages[name]; isStored { // a zero value has no page
		if err := f.field.page.Decode(data, v.Interface()); err != nil {
			return v, fmt.Errorf("type %s: cannot decode page %q of %d bytes: %w", f.d.Name, name, len(data), err)
		}
	}
	return v, nil
}

// ShowMessage renders the body of a durable message as JSON. It returns nil if this program cannot
// decode it, and for an internal method.
func (h *Host) ShowMessage(m *messages.Message) json.RawMessage {
	d := h.types[m.To.Type]
	switch {
	case m.To.Type == kinds.KV && m.Method == kinds.Put && utf8.Valid(m.Body):
		return codec.Show(reflect.ValueOf(new(string(m.Body))))
	case m.To.Type == kinds.Counter:
		if delta, err := kinds.ParseInt(m.Body); err == nil {
			return codec.Show(reflect.ValueOf(&delta))
		}
	case d != nil && d.Method(m.Method) != nil:
		if v := reflect.New(d.Method(m.Method).Message); d.Decode(m.Body, v.Interface()) == nil {
			return codec.Show(v)
		}
	}
	return nil
}
