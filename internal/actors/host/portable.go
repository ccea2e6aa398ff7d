package host

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/actors/schema"
	"chainmail/internal/binenc"
)

// Portable is the state of a key in a form that people can read and edit, and that any cluster with its type
// can import. The entries of its logs are separate; see PortableEntry.
type Portable struct {
	Schema  *int      `json:"schema,omitempty"` // the schema version; nil: the current one
	Expires time.Time `json:"expires,omitzero"` // zero: as the TTL of the type says
	Renews  bool      `json:"renews,omitempty"` // the next write replaces Expires, by the TTL of the type
	// State is an object with the fields. Those that are left out are zero.
	State json.RawMessage       `json:"state,omitempty"`
	First map[string]uint64     `json:"first,omitempty"` // the indexes with which lists begin, unless they are 0
	Logs  map[string]LogSummary `json:"logs,omitempty"`
	Token uint64                `json:"token,omitempty"` // the last fencing token that the key has issued
	// Raw has the stored pages of what State cannot express, by the stored names of the fields: hidden fields,
	// those of other programs, values that JSON would change or make too long, and the reminders.
	Raw map[string][]byte `json:"raw,omitempty"`
	// Checksums tell an edit of a field that is also in Raw from the JSON of a program with other fields.
	Checksums map[string]uint32 `json:"checksums,omitempty"`
}

// SetExpiry sets Expires and Renews from the pages of a key.
func (p *Portable) SetExpiry(pages map[string][]byte) error {
	state := onePage(pages, protocol.ExpiryPage)
	if state.HasState() {
		x := due.ExpiryOf(state)
		p.Expires = x.At.Time().UTC()
		p.Renews = !x.IsFixed
	}
	return kinds.CheckExpiry(state)
}

// onePage returns only the named one of pages, if it is there.
func onePage(pages map[string][]byte, name string) protocol.Pages {
	if data, isStored := pages[name]; isStored {
		return protocol.NewPages([]protocol.Page{{Name: name, Data: data}})
	}
	return protocol.Pages{}
}

// AddExpiry is the inverse of SetExpiry.
func (p *Portable) AddExpiry(pages map[string][]byte) {
	if !p.Expires.IsZero() {
		pages[protocol.ExpiryPage] = due.Expiry{At: due.WallOf(p.Expires), IsFixed: !p.Renews}.Change().Data
	}
}

// CheckPortable returns an error if the keys of d make no sense without others, or without their messages.
func (d *Type) CheckPortable() error {
	switch {
	case d.isDerived:
		return fmt.Errorf("type %s stores the unique values or the logs of another type; name that type instead",
			d.Name)
	case d.library() != "" || d.CheckDelete != nil:
		return fmt.Errorf("type %s belongs to a workflow or a topic, which only a snapshot can copy", d.Name)
	}
	return nil
}

// Columns describes the fields of Portable.State.
func (d *Type) Columns() []schema.Column {
	all := []schema.Column{}
	for _, f := range d.plan {
		c := schema.Column{Kind: schema.JSON}
		if !f.isContainer { // the options of a state's tags do not apply, so its own struct would give wrong columns
			c = schema.ColumnsOf(reflect.StructOf([]reflect.StructField{{Name: "Field", Type: f.typ}}))[0]
		}
		c.Name = f.exportedName
		if c.Name != "" {
			all = append(all, c)
		}
	}
	return all
}

// Export converts the pages of a key, and returns which entries of its logs belong to them. A state of an
// earlier schema version is migrated. The result fits into one request of an import; see rowBudget.
func (d *Type) Export(pages map[string][]byte) (p Portable, ranges []LogRange, _ error) {
	err := try(func() (err error) {
		if stored, _ := schemaVersionIn(pages); stored != d.SchemaVersion {
			if pages, err = d.migratedPages(pages); err != nil {
				return err
			}
		}
		p.Schema = &d.SchemaVersion
		if err := errors.Join(p.SetExpiry(pages), d.exportFields(&p, pages)); err != nil {
			return err
		}
		if p.Token, err = kinds.LastToken(onePage(pages, protocol.TokenPage)); err != nil {
			return err
		}
		ranges, err = d.exportLogs(&p, pages)
		return err
	})
	return p, ranges, err
}

// exportFields sets State, First and Raw.
func (d *Type) exportFields(p *Portable, pages map[string][]byte) error {
	if _, err := schemaVersionIn(pages); err != nil {
		return err
	}
	texts, err := d.fieldTexts(pages)
	if err != nil {
		return err
	}
	isInState := make(map[string]bool, len(d.plan))
	state := append(make([]byte, 0, 128), '{')
	for i := range d.plan {
		name := d.plan[i].exportedName
		if name == "" {
			continue
		}
		f := d.shownField(d.plan[i], pages)
		text := texts[i]
		isInState[f.field.name] = f.survives(text)
		if !isInState[f.field.name] {
			text = ifReadable(text)
			put(&p.Raw, f.field.name, []byte{}) // even a zero value may not survive, which has no page
			put(&p.Checksums, name, checksumOf(text))
		}
		if text != nil {
			state = append(append(appendName(state, name), text...), ',')
		}
		if first := f.first(); first > 0 {
			put(&p.First, name, first)
		}
	}
	p.State = append(bytes.TrimSuffix(state, []byte(",")), '}')
	return d.exportRaw(p, pages, isInState)
}

// exportRaw adds to Raw the pages of all fields that State does not express.
func (d *Type) exportRaw(p *Portable, pages map[string][]byte, isInState map[string]bool) error {
	var names []string
	for name := range pages {
		if field, _, _ := strings.Cut(name, "/"); !isInState[field] {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		field, _, _ := strings.Cut(name, "/")
		if log, ok := strings.CutPrefix(name, protocol.LogPrefix); ok && !d.isLog(strings.Split(log, "/")[0]) {
			return fmt.Errorf("this member lacks the log of the page %.100q; finish the rollout, or let Migrate remove it", name)
		}
		if _, isLog := pages[logs.PagePrefix(field)]; !isLog && isPortablePage(name) {
			put(&p.Raw, field, binenc.Append(binenc.Append(p.Raw[field], name[len(field):]), pages[name]))
		}
	}
	return nil
}

// fieldTexts returns the JSON of each field in d.plan. It is nil for one that has none, or that the row has no room for.
func (d *Type) fieldTexts(pages map[string][]byte) ([]json.RawMessage, error) {
	texts := make([]json.RawMessage, len(d.plan))
	var budget rowBudget
	for i := range d.plan {
		if d.plan[i].exportedName == "" {
			continue
		}
		f := d.shownField(d.plan[i], pages)
		text, err := f.exported()
		if err != nil {
			return texts, err
		}
		texts[i] = budget.take(text)
	}
	return texts, nil
}

// The stored size does not bound that of the JSON. What a request could not carry is exported only in its stored form.
const (
	// MaxRowBytes is the JSON of a row that fits into the body of an import, unless the member lacks memory.
	MaxRowBytes = 6 * protocol.DefaultState
	// maxRowTextBytes is half of a row. The other half is for Portable.Raw.
	maxRowTextBytes = MaxRowBytes / 2
	// maxRowValues leaves room for the rest of a row, in which each of 10,000 fields may be named four times.
	maxRowValues = codec.MaxJSONValues - 42<<10
)

// rowBudget counts the JSON of the values in one row.
type rowBudget struct{ bytes, values int }

// take counts text and returns it, or returns nil if the row has no room for it.
func (b *rowBudget) take(text json.RawMessage) json.RawMessage {
	var counter codec.JSONCounter
	counter.Add(text)
	after := rowBudget{b.bytes + len(text), b.values + counter.Values}
	if after.bytes > maxRowTextBytes || after.values > maxRowValues {
		return nil
	}
	*b = after
	return text
}

// put adds an entry to a map that may be nil.
func put[V any](m *map[string]V, key string, value V) {
	if *m == nil {
		*m = map[string]V{}
	}
	(*m)[key] = value
}

// isPortablePage reports whether Portable.Raw may have a page. The cluster derives or owns all others.
func isPortablePage(name string) bool {
	return name != "" && !protocol.IsInternal(name) ||
		strings.HasPrefix(name, hiddenPrefix) || strings.HasPrefix(name, due.ReminderPrefix)
}

// exported returns the value of a field in Portable.State. It is nil if JSON has none, as for an infinite number.
func (f *ShownField) exported() (json.RawMessage, error) {
	if f.Container != "" {
		return f.whole()
	}
	v, err := f.decodePage(f.field.name, f.field.typ)
	if err != nil {
		return nil, err
	}
	if f.isPlain() {
		return plainJSON(v.Elem()), nil
	}
	text, _ := codec.MarshalJSON(v.Interface())
	return text, nil
}

// ifReadable returns text, or nil if the reader of a file would refuse it. A json.RawMessage may have invalid text,
// and two keys of a Go map may get the same name.
func ifReadable(text json.RawMessage) json.RawMessage {
	if _, err := parseAs[json.RawMessage](text); err != nil {
		return nil
	}
	return text
}

// survives reports whether an import of text would give the field its stored value.
func (f *ShownField) survives(text json.RawMessage) bool {
	if f.layout == blobLayout || f.surelySurvives(text) {
		return true
	}
	again := *f
	again.pages = map[string][]byte{}
	if text == nil || again.parse(text, f.first()) != nil {
		return false
	}
	names, againNames, t := []string{f.field.name}, []string{f.field.name}, f.field.typ
	if f.Container != "" {
		names = f.entryNames()
		againNames = again.entryNames()
		t = f.field.elem
	}
	return len(names) == len(againNames) && !slices.ContainsFunc(names, func(name string) bool {
		stored, isStored := f.pages[name]
		parsed, isParsed := again.pages[name]
		return isStored != isParsed || !f.d.isSameValue(&f.field, t, stored, parsed)
	})
}

// isSameValue reports whether a stored page of f has the same t as a page that this program has encoded.
func (d *Type) isSameValue(f *field, t reflect.Type, stored, encoded []byte) bool {
	if bytes.Equal(stored, encoded) {
		return true
	}
	v := reflect.New(t)
	merger := codec.MergerOf(d.Codec, t) // a log has no f.merger
	hasUnknownFields := !bytes.Equal(f.page.KeepUnknown(merger, stored, encoded), encoded)
	if hasUnknownFields || f.page.Decode(stored, v.Interface()) != nil {
		return false
	}
	// An earlier program may have stored it, whose struct had fewer fields.
	again, err := f.page.Encode(v.Interface())
	if err != nil || len(again) != len(encoded) { // Stores alone would take -0 for 0
		return false
	}
	isCustom := codec.Base(d.Codec) == nil // it may encode the entries of a map in any order
	return bytes.Equal(again, encoded) || isCustom && f.page.Stores(encoded, v.Elem())
}

// PagesOf is the inverse of Export. The logs among the pages await their entries. now is the cluster time.
func (d *Type) PagesOf(p *Portable, now due.Wall) (map[string][]byte, error) {
	if p.Schema != nil && *p.Schema != d.SchemaVersion {
		return nil, fmt.Errorf("it has schema version %d, and type %s has %d; import it with the program that "+
			`exported it, or convert its fields and remove "schema"`, *p.Schema, d.Name, d.SchemaVersion)
	}
	if p.Token > math.MaxInt64 { // the next ones must be higher
		return nil, fmt.Errorf("its fencing token %d is too large", p.Token)
	}
	pages := map[string][]byte{}
	if p.Token > 0 {
		pages[protocol.TokenPage] = kinds.TokenChange(p.Token).Data
	}
	if err := try(func() error { return d.importFields(p, pages) }); err != nil {
		return nil, err
	}
	if err := d.importLogs(p, pages, now); err != nil {
		return nil, err
	}
	// The rule is that of stampSchemaVersion.
	isField := func(name string) bool { return !protocol.IsInternal(name) }
	hasField := slices.ContainsFunc(slices.Collect(maps.Keys(pages)), isField)
	if d.SchemaVersion > 0 || !hasField {
		pages[schemaPage] = d.schemaChange().Data
	}
	if d.TTL > 0 {
		pages[protocol.ExpiryPage] = due.Expiry{At: now.Add(d.TTL)}.Change().Data
	}
	p.AddExpiry(pages)
	return pages, nil
}

// importFields is the inverse of exportFields.
func (d *Type) importFields(p *Portable, pages map[string][]byte) error {
	var state map[string]json.RawMessage
	if json.Unmarshal(p.State, &state) != nil || state == nil {
		return errors.New(`"state" must be an object that contains the fields`)
	}
	if err := d.unpackRaw(p.Raw, pages); err != nil {
		return err
	}
	first := maps.Clone(p.First)
	rawTexts := map[int]json.RawMessage{} // of the fields that are also in Raw, by their index in the plan
	for i := range d.plan {
		name := d.plan[i].exportedName
		if name == "" {
			continue
		}
		f := d.shownField(d.plan[i], pages)
		if _, isRaw := p.Raw[f.field.name]; isRaw {
			rawTexts[i] = state[name]
		} else if err := f.parse(state[name], first[name]); err != nil {
			return fmt.Errorf("field %s: %w", name, err)
		}
		delete(state, name)
		if f.layout == listLayout {
			delete(first, name)
		}
	}
	if len(first) > 0 {
		return fmt.Errorf(`"first" names %.100q, which is not a list of type %s`,
			slices.Min(slices.Collect(maps.Keys(first))), d.Name)
	}
	if len(state) > 0 {
		var known []string
		for _, c := range d.Columns() {
			known = append(known, c.Name)
		}
		return fmt.Errorf("type %s has no field %.100q; its fields are %q",
			d.Name, slices.Min(slices.Collect(maps.Keys(state))), known)
	}
	return d.checkUnedited(rawTexts, p, pages)
}

// unpackRaw adds the pages in Portable.Raw to pages.
func (d *Type) unpackRaw(raw, pages map[string][]byte) error {
	if len(raw) == 0 {
		return nil
	}
	var size stateSize
	for field, packed := range raw { // first, because an empty page takes far more memory than its bytes
		for r := binenc.NewReader(packed); r.More(); {
			if err := size.add(len(field) + len(r.Bytes()) + len(r.Bytes())); err != nil {
				return err
			}
		}
	}
	for field, packed := range raw {
		r := binenc.NewReader(packed)
		for r.More() {
			name := field + r.Text()
			pages[name] = r.Bytes()
			of, _, _ := strings.Cut(name, "/")
			if of != field || !isPortablePage(name) || d.isLog(field) || messages.IsUndecodable(name, pages[name]) {
				r.Fail()
			}
		}
		if r.Bad() {
			return errRaw(field)
		}
	}
	for _, f := range d.plan {
		if _, isRaw := raw[f.name]; isRaw && f.isContainer {
			if x := d.shownField(f, pages); !x.isWellFormed() {
				return errRaw(f.name)
			}
		}
	}
	pages[schemaPage] = d.schemaChange().Data
	defer delete(pages, schemaPage) // PagesOf decides whether it is stored
	_, err := d.ReadAll(pages)
	return err
}

// stateSize counts the pages of a row while they are made. Its text does not bound them: {} may stand for a large page.
type stateSize int

// add counts a page whose name and data have the given bytes, and fails once no member could store the pages.
func (s *stateSize) add(bytes int) error {
	*s += stateSize(bytes + protocol.PageSize("", nil))
	if *s > protocol.MaxStateBytes {
		return fmt.Errorf("the state would take more than %d bytes, which no member allows", protocol.MaxStateBytes)
	}
	return nil
}

func errRaw(field string) error {
	return fmt.Errorf(`"raw" contains no valid pages for %.100q; export the key again, or remove that field from "raw"`,
		field)
}

// errEdited is the error for a value that an import would ignore.
var errEdited = errors.New(`it was changed, but "raw" contains its stored form; ` +
	`remove it from "raw" to import the JSON, which lacks a part of the old value, ` +
	"such as hidden fields or the name of a time zone")

// checkUnedited returns an error unless an export of pages has the given texts of p, by their index in d.plan.
func (d *Type) checkUnedited(texts map[int]json.RawMessage, p *Portable, pages map[string][]byte) error {
	stored := sync.OnceValues(func() ([]json.RawMessage, error) { return d.fieldTexts(pages) })
	for _, i := range slices.Sorted(maps.Keys(texts)) {
		f, name := d.shownField(d.plan[i], pages), d.plan[i].exportedName
		export := func() (json.RawMessage, error) {
			all, err := stored()
			return all[i], err
		}
		if isEdited(texts[i], p.Checksums[name], export) || texts[i] != nil && p.First[name] != f.first() {
			return fmt.Errorf("field %s: %w", name, errEdited)
		}
	}
	return nil
}

// isEdited reports whether text is not what an export has written. checksum is 0 if the file has none. Only then
// does it call export, which returns what this program would write.
func isEdited(text json.RawMessage, checksum uint32, export func() (json.RawMessage, error)) bool {
	if checksum == 0 && text != nil { // without a text, the exporting program may have lacked the field
		stored, err := export()
		return err != nil || checksumOf(text) != checksumOf(ifReadable(stored))
	}
	return checksum != 0 && checksumOf(text) != checksum
}

// checksumOf returns a checksum that ignores spaces, escapes and the order of members. No text is null.
func checksumOf(text json.RawMessage) uint32 {
	canonical := jsontext.Value(cmp.Or(string(text), "null"))
	_ = canonical.Canonicalize(jsontext.CanonicalizeRawInts(false)) // an invalid text counts as it is
	return crc32.ChecksumIEEE(canonical)
}
