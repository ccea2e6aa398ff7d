package host_test

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
)

// inner has everything that can be changed in place.
type inner struct {
	Names []string
	ByID  map[string]int
	Next  *inner
}

// raw encodes and decodes itself without copying. The package has to make the copies.
type raw []byte

func (r raw) MarshalBinary() ([]byte, error)     { return r, nil }
func (r *raw) UnmarshalBinary(data []byte) error { *r = data; return nil }

type sample struct {
	N     int
	S     string
	F     float64
	Pair  [2]int16
	B     []byte
	R     raw
	In    inner
	P     *inner
	Many  []inner
	M, M2 actor.Map[string, inner]
	Num   actor.Map[int32, string] `page:"numbers"`
	L, L2 actor.List[inner]
	Blob  actor.Blob
	Here  int            `page:"-"`
	here  map[string]int `page:"-"` //lint:ignore U1000 not exported: no page
}

// model is the expected content of a sample, in plain Go types.
type model struct {
	N      int
	S      string
	F      float64
	Pair   [2]int16
	B, R   []byte
	In     inner
	P      *inner
	Many   []inner
	M, M2  map[string]inner
	Num    map[int32]string
	L, L2  []inner
	lo     [2]uint64
	Blob   []byte
	commit int
}

func (in inner) clone() inner {
	out := inner{slices.Clone(in.Names), maps.Clone(in.ByID), nil}
	if in.Next != nil {
		next := in.Next.clone()
		out.Next = &next
	}
	return out
}

func cloneAll(in []inner) []inner {
	if in == nil {
		return nil
	}
	out := []inner{}
	for _, x := range in {
		out = append(out, x.clone())
	}
	return out
}

func (m *model) clone() *model {
	out := *m
	out.B, out.R, out.Blob, out.Num = bytes.Clone(m.B), bytes.Clone(m.R), bytes.Clone(m.Blob), maps.Clone(m.Num)
	out.In, out.Many, out.L, out.L2 = m.In.clone(), cloneAll(m.Many), cloneAll(m.L), cloneAll(m.L2)
	if m.P != nil {
		p := m.P.clone()
		out.P = &p
	}
	out.M, out.M2 = map[string]inner{}, map[string]inner{}
	for k, v := range m.M {
		out.M[k] = v.clone()
	}
	for k, v := range m.M2 {
		out.M2[k] = v.clone()
	}
	return &out
}

// checkState compares a state with its model.
func checkState(t *rapid.T, what string, s *sample, m *model) {
	t.Helper()
	for _, x := range []struct {
		name      string
		got, want any
	}{
		{"N", s.N, m.N}, {"S", s.S, m.S}, {"F", s.F, m.F}, {"Pair", s.Pair, m.Pair},
		{"B", string(s.B), string(m.B)}, {"R", string(s.R), string(m.R)},
		{"In", s.In, m.In}, {"P", s.P, m.P}, {"Many", s.Many, m.Many}, {"Blob", string(s.Blob.Bytes()), string(m.Blob)},
		{"M", maps.Collect(s.M.All()), m.M}, {"M2", maps.Collect(s.M2.All()), m.M2}, {"Num", maps.Collect(s.Num.All()), m.Num},
		{"L", listed(&s.L, m.lo[0]), m.L}, {"L2", listed(&s.L2, m.lo[1]), m.L2},
		{"Len", [...]int{s.M.Len(), s.M2.Len(), s.Num.Len(), s.L.Len(), s.L2.Len()},
			[...]int{len(m.M), len(m.M2), len(m.Num), len(m.L), len(m.L2)}},
	} {
		if !sameText(x.got, x.want) {
			t.Fatalf("%s: %s is\n%s, want\n%s", what, x.name, text(x.got), text(x.want))
		}
	}
	var last *int32
	for k := range s.Num.All() {
		if last != nil && *last >= k {
			t.Fatalf("%s: %d comes after %d", what, k, *last)
		}
		last = &k
	}
}

func listed(l *actor.List[inner], first uint64) []inner {
	var out []inner
	for i, v := range l.All() {
		if i != first+uint64(len(out)) {
			panic(fmt.Sprintf("element %d has number %d", len(out), i))
		}
		out = append(out, v)
	}
	return out
}

// text formats a value, and follows its pointers. A nil slice equals an empty one, because some
// codecs do not distinguish them.
func text(v any) string {
	switch v := v.(type) {
	case inner:
		next := ""
		if v.Next != nil {
			next = text(*v.Next)
		}
		return fmt.Sprintf("{%q %v %s}", v.Names, v.ByID, next)
	case *inner:
		if v == nil {
			return "nil"
		}
		return "&" + text(*v)
	case []inner:
		out := "["
		for _, x := range v {
			out += text(x)
		}
		return out + "]"
	case map[string]inner:
		out := "map["
		for _, k := range slices.Sorted(maps.Keys(v)) {
			out += fmt.Sprintf("%q:", k) + text(v[k])
		}
		return out + "]"
	}
	return fmt.Sprintf("%v", v)
}

func sameText(a, b any) bool { return reflect.DeepEqual(a, b) || text(a) == text(b) }

// machine applies the same operations to a state and to its model.
type machine struct {
	d         *host.Type
	st        *host.State
	now       *model
	committed *model // as of the last take
	pages     map[string]protocol.Page
	ahead     []protocol.Change // committed, but not in pages yet
}

func (x *machine) s() *sample { return x.st.Value().(*sample) }

func (x *machine) load(t *rapid.T, pages map[string]protocol.Page) *host.State {
	st, err := x.d.Load(pagesOf(pages))
	if err != nil {
		t.Fatal(err)
	}
	return st
}

// pagesOf returns the pages of a map, whose keys are their names.
func pagesOf(m map[string]protocol.Page) protocol.Pages {
	var ps []protocol.Page
	for _, name := range slices.Sorted(maps.Keys(m)) {
		p := m[name]
		p.Name = name
		ps = append(ps, p)
	}
	return protocol.NewPages(ps)
}

func applied(pages map[string]protocol.Page, changes []protocol.Change) map[string]protocol.Page {
	out := maps.Clone(pages)
	for _, c := range changes {
		if c.Delete {
			delete(out, c.Name)
		} else {
			out[c.Name] = protocol.Page{Name: c.Name, Data: bytes.Clone(c.Data)} // a copy, as if the change had been sent
		}
	}
	return out
}

// commit takes the changes. Together with the existing pages, they must be enough to build the
// state.
func (x *machine) commit(t *rapid.T) {
	changes, err := x.st.Take()
	if err != nil {
		t.Fatal(err)
	}
	// An empty raw is decoded as nil, so its page may be written again without a change.
	if x.now.commit == 0 && slices.ContainsFunc(changes, func(c protocol.Change) bool { return c.Name != "R" }) {
		t.Fatalf("nothing was done, and %d pages changed: %v", len(changes), changes)
	}
	x.now.commit = 0
	x.ahead = append(x.ahead, changes...)
	checkState(t, "loaded from its pages", x.load(t, applied(x.pages, x.ahead)).Value().(*sample), x.now)
	x.committed = x.now.clone()
}

// settle applies the committed changes to the pages, as the engine does before the next message.
func (x *machine) settle() {
	x.pages = applied(x.pages, x.ahead)
	x.ahead = nil
	x.st.On(pagesOf(x.pages))
}

var someInner = rapid.Custom(func(t *rapid.T) inner {
	in := inner{Names: rapid.SliceOfN(rapid.StringN(0, 3, 6), 0, 3).Draw(t, "names")}
	if rapid.Bool().Draw(t, "has a map") {
		in.ByID = rapid.MapOfN(rapid.StringMatching(`[a-c]`), rapid.IntRange(-2, 2), 0, 2).Draw(t, "by id")
	}
	if rapid.IntRange(0, 2).Draw(t, "has a next") == 0 {
		in.Next = &inner{Names: []string{"next"}}
	}
	return in
})

// inPlace changes what a value points to.
func inPlace(in *inner, what int) {
	switch {
	case what == 0 && len(in.Names) > 0:
		in.Names[0] += "!"
	case what == 1 && in.ByID != nil:
		in.ByID["a"]++
	case what == 2 && in.Next != nil:
		in.Next.Names[0] += "?"
	}
}

// fields changes a plain field, or something behind it.
func (x *machine) fields(t *rapid.T) {
	s, m := x.s(), x.now
	m.commit++
	switch rapid.IntRange(0, 13).Draw(t, "field") {
	case 0:
		s.N = rapid.IntRange(-1, 2).Draw(t, "n")
		m.N = s.N
	case 1:
		s.S = rapid.StringN(0, 3, 6).Draw(t, "s")
		m.S = s.S
	case 2:
		s.F = rapid.SampledFrom([]float64{0, 1, 2.5}).Draw(t, "f")
		m.F = s.F
	case 3:
		s.Pair[1] = rapid.Int16Range(0, 2).Draw(t, "pair")
		m.Pair = s.Pair
	case 4:
		s.B = rapid.SliceOfN(rapid.Byte(), 0, 4).Draw(t, "b")
		m.B = bytes.Clone(s.B)
	case 5:
		if len(s.B) > 0 {
			s.B[0]++
			m.B[0]++
		}
	case 6:
		s.R = rapid.SliceOfN(rapid.Byte(), 0, 4).Draw(t, "r")
		m.R = bytes.Clone(s.R)
	case 7:
		if len(s.R) > 0 {
			s.R[0]++
			m.R[0]++
		}
	case 8:
		in := someInner.Draw(t, "in")
		s.In, m.In = in, in.clone()
	case 9:
		what := rapid.IntRange(0, 2).Draw(t, "what")
		inPlace(&s.In, what)
		inPlace(&m.In, what)
	case 10:
		s.P, m.P = nil, nil
		if rapid.Bool().Draw(t, "p") {
			in := someInner.Draw(t, "in")
			m2 := in.clone()
			s.P, m.P = &in, &m2
		}
	case 11:
		if what := rapid.IntRange(0, 2).Draw(t, "what"); s.P != nil {
			inPlace(s.P, what)
			inPlace(m.P, what)
		}
	case 12:
		in := someInner.Draw(t, "in")
		s.Many, m.Many = append(s.Many, in), append(m.Many, in.clone())
	case 13:
		if what := rapid.IntRange(0, 2).Draw(t, "what"); len(s.Many) > 0 {
			inPlace(&s.Many[0], what)
			inPlace(&m.Many[0], what)
		}
	}
	s.Here++
}

func (x *machine) maps(t *rapid.T) {
	s, m := x.s(), x.now
	m.commit++
	k := rapid.StringMatching(`[a-d]{0,2}`).Draw(t, "key")
	id := rapid.Int32Range(-3, 3).Draw(t, "id")
	switch rapid.IntRange(0, 8).Draw(t, "what") {
	case 0, 1, 2:
		in := someInner.Draw(t, "value")
		s.M.Set(k, in)
		m.M[k] = in.clone()
		inPlace(&in, 0) // the map must have its own copy
	case 3:
		_, had := m.M[k]
		if s.M.Delete(k) != had || s.M.Has(k) {
			t.Fatalf("%q was there: %t", k, had)
		}
		delete(m.M, k)
	case 4:
		s.M.Clear()
		clear(m.M)
	case 5:
		v := rapid.StringN(0, 3, 6).Draw(t, "value")
		s.Num.Set(id, v)
		m.Num[id] = v
	case 6:
		s.Num.Delete(id)
		delete(m.Num, id)
	case 7: // Get returns a copy
		v, ok := s.M.Get(k)
		if want, has := m.M[k]; ok != has || text(v) != text(want) {
			t.Fatalf("%q is %s, want %s", k, text(v), text(want))
		}
		inPlace(&v, 0)
	case 8: // a loop that deletes the entries that it visits
		for k := range s.Num.From(id) {
			s.Num.Delete(k)
			delete(m.Num, k)
		}
	}
}

func (x *machine) lists(t *rapid.T) {
	s, m := x.s(), x.now
	m.commit++
	at := rapid.IntRange(0, 4).Draw(t, "at")
	switch rapid.IntRange(0, 5).Draw(t, "what") {
	case 0, 1:
		in := rapid.SliceOfN(someInner, 0, 3).Draw(t, "values")
		s.L.Append(in...)
		m.L = append(m.L, cloneAll(in)...)
	case 2:
		in := someInner.Draw(t, "value")
		if ok := s.L.Set(m.lo[0]+uint64(at), in); ok != (at < len(m.L)) {
			t.Fatalf("element %d of %d was set: %t", at, len(m.L), ok)
		} else if ok {
			m.L[at] = in.clone()
		}
	case 3:
		v, ok := s.L.PopFront()
		if ok != (len(m.L) > 0) || ok && text(v) != text(m.L[0]) {
			t.Fatalf("popped %s, %t of %s", text(v), ok, text(m.L))
		} else if ok {
			m.L, m.lo[0] = m.L[1:], m.lo[0]+1
		}
	case 4:
		v, ok := s.L.PopBack()
		if ok != (len(m.L) > 0) || ok && text(v) != text(m.L[len(m.L)-1]) {
			t.Fatalf("popped %s, %t of %s", text(v), ok, text(m.L))
		} else if ok {
			m.L = m.L[:len(m.L)-1]
		}
	case 5:
		n := min(at, len(m.L))
		s.L.Trim(m.lo[0] + uint64(at))
		m.L, m.lo[0] = m.L[n:], m.lo[0]+uint64(n)
	}
}

func (x *machine) blobs(t *rapid.T) {
	s, m := x.s(), x.now
	m.commit++
	off := rapid.SampledFrom([]int{0, 1, 4095, 4096, 5000, 9000}).Draw(t, "offset")
	switch rapid.IntRange(0, 2).Draw(t, "what") {
	case 0:
		data := bytes.Repeat([]byte{rapid.Byte().Draw(t, "byte")}, rapid.SampledFrom([]int{0, 1, 100, 4096, 5000}).Draw(t, "n"))
		s.Blob.WriteAt(data, int64(off))
		if len(data) > 0 {
			m.Blob = append(m.Blob, make([]byte, max(0, off+len(data)-len(m.Blob)))...)
			copy(m.Blob[off:], data)
		}
		clear(data)
	case 1:
		s.Blob.Truncate(int64(off))
		m.Blob = append(m.Blob[:min(off, len(m.Blob))], make([]byte, max(0, off-len(m.Blob)))...)
	case 2:
		s.Blob.Set([]byte("anew"))
		m.Blob = []byte("anew")
	}
}

// moved assigns containers to other fields, or new containers to their fields.
func (x *machine) moved(t *rapid.T) {
	s, m := x.s(), x.now
	m.commit++
	switch rapid.IntRange(0, 5).Draw(t, "what") {
	case 0:
		s.L, s.L2 = s.L2, s.L
		m.L, m.L2, m.lo[0], m.lo[1] = m.L2, m.L, m.lo[1], m.lo[0]
	case 1:
		s.M, s.M2 = s.M2, s.M
		m.M, m.M2 = m.M2, m.M
	case 2:
		s.L2 = s.L
		m.L2, m.lo[1] = cloneAll(m.L), m.lo[0]
	case 3:
		in := someInner.Draw(t, "value")
		s.M = actor.Map[string, inner]{}
		s.M.Set("fresh", in)
		m.M = map[string]inner{"fresh": in.clone()}
	case 4:
		in := someInner.Draw(t, "value")
		s.L = actor.List[inner]{}
		s.L.Append(in)
		m.L, m.lo[0] = []inner{in.clone()}, 0
	case 5:
		s.M2 = s.M
		m.M2 = m.clone().M
	}
	x.commit(t) // until the commit, a container and its copy share their content
}

// Operations are applied to a state in random order. The committed pages must always be enough to
// build the state again. A failed handler must leave no changes, and no value may share memory with
// another.
func TestStateIsItsPages(t *testing.T) {
	for name, c := range map[string]actor.Codec{"cbor": actor.CBOR, "json": actor.JSON, "binary": actor.Binary,
		"protobuf": actor.Protobuf} {
		t.Run(name, func(t *testing.T) {
			typ := actor.NewType("sample", actor.Options[sample]{Codec: c})
			if err := actor.Check(typ); err != nil {
				t.Fatal(err)
			}
			rapid.Check(t, func(t *rapid.T) {
				empty := &model{M: map[string]inner{}, M2: map[string]inner{}, Num: map[int32]string{}}
				x := &machine{d: host.TypeOf(typ), now: empty, committed: empty.clone(),
					pages: map[string]protocol.Page{"unknown": {Name: "unknown", Data: []byte("x")}}}
				x.st = x.load(t, x.pages)
				t.Repeat(map[string]func(*rapid.T){
					"fields": x.fields, "maps": x.maps, "lists": x.lists, "blobs": x.blobs, "moved": x.moved,
					"commit": x.commit,
					"settle": func(t *rapid.T) { x.commit(t); x.settle() },
					"fail": func(t *rapid.T) {
						if err := x.st.Undo(); err != nil {
							t.Fatal(err)
						}
						x.now = x.committed.clone()
					},
					"move": func(t *rapid.T) { x.commit(t); x.settle(); x.st = x.load(t, x.pages) },
					"":     func(t *rapid.T) { checkState(t, "state", x.s(), x.now) },
				})
				if string(x.pages["unknown"].Data) != "x" {
					t.Fatal("a page that the type does not know is gone")
				}
			})
		})
	}
}
