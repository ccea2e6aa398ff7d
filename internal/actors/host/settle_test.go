package host_test

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/descriptorpb"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
)

var march = time.Date(2027, 3, 1, 0, 0, 0, 0, oslo)

// owner runs the calls of one key as an activation does.
type owner[S any] struct {
	t       testing.TB
	typ     *host.Type
	cluster int
	st      *host.State
	pages   map[string]protocol.Page
}

func newOwner[S any](t testing.TB, o actor.Options[S], cluster int, pages map[string]protocol.Page) *owner[S] {
	t.Helper()
	typ := actor.NewType("typ", o)
	if err := actor.Check(typ); err != nil {
		t.Fatal(err)
	}
	x := &owner[S]{t: t, typ: host.TypeOf(typ), cluster: cluster, pages: map[string]protocol.Page{}}
	if pages != nil {
		x.pages = pages
	}
	x.move()
	return x
}

func (x *owner[S]) move() {
	st, changes, err := x.typ.Activate(pagesOf(x.pages), x.cluster)
	if err != nil {
		x.t.Fatal(err)
	}
	x.st = st
	x.pages = applied(x.pages, changes)
}

// state begins a call.
func (x *owner[S]) state() *S {
	if err := x.st.Resume(x.cluster); err != nil {
		x.t.Fatal(err)
	}
	return x.st.Value().(*S)
}

func (x *owner[S]) tryWrite(f func(*S)) error {
	f(x.state())
	changes, err := x.st.Take()
	if err != nil {
		return errors.Join(err, x.st.Undo())
	}
	x.pages = applied(x.pages, changes)
	x.st.On(pagesOf(x.pages))
	return nil
}

func (x *owner[S]) write(f func(*S)) {
	x.t.Helper()
	if err := x.tryWrite(f); err != nil {
		x.t.Fatal(err)
	}
}

// want checks what a query sees, before and after a move.
func (x *owner[S]) want(want string, query func(*S) any) {
	x.t.Helper()
	for _, when := range []string{"before", "after"} {
		if got := fmt.Sprint(query(x.state())); got != want {
			x.t.Errorf("%s a move, at cluster version %d: got %s, want %s", when, x.cluster, got, want)
		}
		x.move()
	}
}

// These bytes are stored, so they never change. Those of cluster version 1 are what 0.1.0 writes.
func TestAnnotatedPagesKeepTheirFormat(t *testing.T) {
	type value struct {
		At    time.Time
		Empty []int `json:",omitempty"`
		Any   map[string]any
		To    **int
	}
	type state struct{ V value }
	const plain = "a3624174c074323032372d30322d32385432333a30303a30305a62546ff663416e79a1616e03"
	const annotation = "ffa101a4624174a102a1016b4575726f70652f4f736c6f62546fa1050163416e79a101a162616ea10363696e74" +
		"65456d707479a1044180"
	for cluster, want := range map[int]string{1: plain, 2: annotation + plain} {
		x := newOwner(t, actor.Options[state]{}, cluster, nil)
		x.write(func(s *state) { s.V = value{march, []int{}, map[string]any{"n": 3}, new(*int)} })
		if got := hex.EncodeToString(x.pages["V"].Data); got != want {
			t.Errorf("cluster version %d: got %s, want %s", cluster, got, want)
		}
		for n := range x.pages["V"].Data {
			short := protocol.NewPages([]protocol.Page{{Name: "V", Data: x.pages["V"].Data[:n]}})
			if _, err := x.typ.Load(short); err == nil {
				t.Errorf("cluster version %d: the first %d bytes are decoded, want an error", cluster, n)
			}
		}
	}
}

func TestTimesLoseWhatOnlyThisProcessKnows(t *testing.T) {
	type state struct {
		At     time.Time
		ByName map[string]time.Time
	}
	for _, c := range []actor.Codec{actor.CBOR, actor.JSON, actor.Binary} {
		now := time.Now()
		shared := map[string]time.Time{"a": now}
		x := newOwner(t, actor.Options[state]{Codec: c}, 2, nil)
		x.write(func(s *state) { *s = state{now, shared} })
		x.want(fmt.Sprint(now.Round(0), false, true), func(s *state) any {
			return fmt.Sprint(s.At, s.At.Location() == time.Local, s.At == s.ByName["a"]) //lint:ignore QF1009 users compare so
		})
		if shared["a"] != now { // Equal ignores the monotonic reading
			t.Errorf("%T: the write has changed a map that other actors may be reading", c)
		}
	}
}

func TestContainersAndMigrateKeepZonesFromVersion2(t *testing.T) {
	type state struct {
		At    time.Time
		Dates actor.Map[string, time.Time]
		Log   actor.List[any]
	}
	fill := func(s *state) {
		s.At = march
		s.Dates.Set("", march)
		s.Log = actor.List[any]{}
		for range 256 { // the header then begins with the byte that marks an annotation
			s.Log.Append(3)
		}
		s.Log.Trim(255)
	}
	look := func(s *state) any {
		at, _ := s.Dates.Get("")
		n, _ := s.Log.At(255)
		return fmt.Sprintf("%s %s %T", s.At.Location(), at.Location(), n)
	}
	migrate := func(_ *actor.PreviousState, s *state) error { fill(s); return nil }
	for cluster, want := range map[int]string{1: "UTC UTC int64", 2: "Europe/Oslo Europe/Oslo int"} {
		x := newOwner(t, actor.Options[state]{}, cluster, nil)
		x.write(fill)
		x.want(want, look)
		old := map[string]protocol.Page{host.SchemaPage: {Data: []byte("0")}}
		newOwner(t, actor.Options[state]{SchemaVersion: 1, Migrate: migrate}, cluster, old).want(want, look)
	}
}

func TestValueThatCannotBeKeptIsRefused(t *testing.T) {
	type order struct{ Extra map[string]any }
	type state struct {
		Orders []order
		ByDay  map[time.Time]int
		Fails  undecodable
	}
	for want, write := range map[string]func(*state){
		"field Orders: at [].Extra[]: an interface holds a host_test.Optional": func(s *state) {
			s.Orders = []order{{map[string]any{"private": Optional{}}}}
		},
		"field ByDay: this map[time.Time]int has 2 elements": func(s *state) {
			s.ByDay = map[time.Time]int{march: 1, march.UTC(): 2}
		},
		"field Fails: host_test.undecodable could not be decoded again": func(s *state) { s.Fails = 1 },
	} {
		for _, cluster := range []int{1, 2} {
			x := newOwner(t, actor.Options[state]{}, cluster, nil)
			if err := x.tryWrite(write); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			x.want("true", func(s *state) any { return reflect.ValueOf(*s).IsZero() })
		}
	}
}

type undecodable int

func (undecodable) MarshalBinary() ([]byte, error) { return nil, nil }
func (*undecodable) UnmarshalBinary([]byte) error  { return errors.New("no") }

// rounded stores less than it holds.
type rounded struct{ cents *int }

func (r rounded) MarshalBinary() ([]byte, error) { return []byte{byte(*r.cents / 100)}, nil }
func (r *rounded) UnmarshalBinary(b []byte) error {
	r.cents = new(100 * int(b[0]))
	return nil
}

func TestOwnMarshalerDecidesAtTheWrite(t *testing.T) {
	type state struct{ Price rounded }
	for _, c := range []actor.Codec{actor.CBOR, actor.Binary} {
		x := newOwner(t, actor.Options[state]{Codec: c}, 2, nil)
		x.write(func(s *state) { s.Price.cents = new(250) })
		x.want("200", func(s *state) any { return *s.Price.cents })
		*x.state().Price.cents = 700 // a query
		x.want("200", func(s *state) any { return *s.Price.cents })
	}
}

// maskingCodec stands for a codec that encrypts.
type maskingCodec struct{}

func mask(b []byte) []byte {
	for i := range b {
		b[i] ^= 0x80
	}
	return b
}

func (maskingCodec) Marshal(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	return mask(b), err
}

func (maskingCodec) Unmarshal(data []byte, v any) error { return json.Unmarshal(mask(data), v) }

func TestCustomCodecIsNotBypassed(t *testing.T) {
	type visit struct {
		At       time.Time
		Guests   any
		Password string `json:"-"`
	}
	type state struct{ Visits map[string]visit }
	x := newOwner(t, actor.Options[state]{Codec: maskingCodec{}}, 2, nil)
	x.write(func(s *state) { s.Visits = map[string]visit{"alice": {march, 3, "hunter2"}} })
	x.want(`Europe/Oslo int ""`, func(s *state) any {
		v := s.Visits["alice"]
		return fmt.Sprintf("%s %T %q", v.At.Location(), v.Guests, v.Password)
	})
	page := string(x.pages["Visits"].Data)
	if !strings.HasPrefix(page, "\xff\xc1annotated\x00") || strings.Contains(page, "alice") {
		t.Errorf("got the page %q, want the marker and no plain text", page)
	}
}

func TestBytesThatLookLikeAnAnnotationAreRefused(t *testing.T) {
	type state struct{ Data raw }
	x := newOwner(t, actor.Options[state]{Codec: actor.Binary}, 2, nil)
	x.write(func(s *state) { s.Data = raw("\xff\xa0") })
	if err := x.tryWrite(func(s *state) { s.Data = raw("\xff\xc1annotated\x00") }); err == nil {
		t.Error("the marker is stored, want an error")
	}
	x.want("[255 160]", func(s *state) any { return s.Data })
}

func TestChangesOutsideOfAWriteAreUndone(t *testing.T) {
	type state struct {
		Scores []int
		Limits map[string]int
		Sum    *big.Int
		N      int
	}
	defaults := map[string]int{"seats": 3}
	x := newOwner(t, actor.Options[state]{}, 2, nil)
	x.write(func(s *state) { *s = state{Scores: []int{2, 1}, Limits: defaults, Sum: big.NewInt(5)} })
	query := x.state()
	slices.Sort(query.Scores)
	query.Sum.SetInt64(6)
	defaults["seats"] = 4 // as by the handler of another key
	x.write(func(s *state) { s.N++ })
	x.want("[2 1] map[seats:3] 5", func(s *state) any { return fmt.Sprint(s.Scores, s.Limits, s.Sum) })
}

func TestPartsOfAStateShareNoMemory(t *testing.T) {
	type state struct {
		N            int
		Items, Front []int
		Last, Count  *int
	}
	x := newOwner(t, actor.Options[state]{}, 2, nil)
	x.write(func(s *state) {
		s.Items = []int{1, 2, 3}
		s.Front = s.Items[:1:2]
		s.Last = &s.Items[2]
		s.Count = &s.N
	})
	x.write(func(s *state) {
		s.Front = append(s.Front, 7)
		*s.Last = 8
		*s.Count = 9
	})
	x.want("0 [1 2 3] [1 7] 8 9", func(s *state) any { return fmt.Sprint(s.N, s.Items, s.Front, *s.Last, *s.Count) })
}

func TestAliasesInsideOfAliasesAreCopied(t *testing.T) {
	type state struct {
		A, B  []*int
		Cache *int `page:"-"`
	}
	x := newOwner(t, actor.Options[state]{}, 2, nil)
	x.write(func(s *state) {
		s.A = slices.Repeat([]*int{new(1)}, 2)
		s.B = s.A
	})
	x.write(func(s *state) { *s.A[1] = 2 })
	x.want("1 2 1 1", func(s *state) any { return fmt.Sprint(*s.A[0], *s.A[1], *s.B[0], *s.B[1]) })
}

// A write through a cache would be lost if the state no longer had the value that it points to.
func TestCacheStillPointsIntoTheState(t *testing.T) {
	type item struct {
		N     int
		At    time.Time
		Extra any
	}
	type state struct {
		Items   []*item
		File    *descriptorpb.FileDescriptorProto
		newest  *item                         `page:"-"`
		message *descriptorpb.DescriptorProto `page:"-"`
	}
	for _, cluster := range []int{1, 2} {
		x := newOwner(t, actor.Options[state]{Codec: actor.Protobuf}, cluster, nil)
		x.write(func(s *state) {
			s.newest = &item{At: time.Now(), Extra: 3}
			s.Items = append(s.Items, s.newest)
			s.message = &descriptorpb.DescriptorProto{}
			s.File = &descriptorpb.FileDescriptorProto{MessageType: []*descriptorpb.DescriptorProto{s.message}}
		})
		x.state() // as a handler that fails before it changes anything
		if err := x.st.Undo(); err != nil {
			t.Fatal(err)
		}
		x.write(func(s *state) {
			s.newest.N = 7
			s.message.Name = new("m")
		})
		x.want("7 m", func(s *state) any { return fmt.Sprint(s.Items[0].N, " ", s.File.MessageType[0].GetName()) })
	}
}

func TestCacheBesideEmbeddedContainersStillPointsIntoTheState(t *testing.T) {
	type item struct {
		N  int
		At time.Time // its monotonic reading makes the write rewrite the item
	}
	type one struct {
		actor.Map[int, int]
		newest *item `page:"-"`
	}
	type two struct {
		actor.Map[int, int]
		actor.List[int]
		newest *item `page:"-"`
	}
	type unstored struct {
		N   int
		two `page:"-"`
	}
	checkCache(t, func(h *unstored) **item { return &h.newest }, item{At: time.Now()}, func(x *item) *int { return &x.N })
	checkCache(t, func(h *one) **item { return &h.newest }, item{At: time.Now()}, func(x *item) *int { return &x.N })
	checkCache(t, func(h *two) **item { return &h.newest }, item{At: time.Now()}, func(x *item) *int { return &x.N })
}

func checkCache[Holder, Item any](t *testing.T, cache func(*Holder) **Item, item Item, number func(*Item) *int) {
	t.Helper()
	type state struct {
		Items  []*Item
		Holder Holder
	}
	x := newOwner(t, actor.Options[state]{}, 2, nil)
	x.write(func(s *state) {
		s.Items = append(s.Items, &item)
		*cache(&s.Holder) = &item
	})
	x.write(func(s *state) { *number(*cache(&s.Holder)) = 7 })
	x.want("7", func(s *state) any { return fmt.Sprint(*number(s.Items[0])) })
}

func TestOlderProgramKeepsAnnotationsOfUnknownFields(t *testing.T) {
	type older struct{ N int }
	type newer struct {
		N  int
		At time.Time
	}
	type state[V any] struct {
		One    V
		List   []V
		ByName map[string]V
		Many   actor.Map[int, V]
	}
	for _, c := range []actor.Codec{actor.CBOR, actor.JSON} {
		x := newOwner(t, actor.Options[state[newer]]{Codec: c}, 2, nil)
		x.write(func(s *state[newer]) {
			s.One = newer{1, march}
			s.List = []newer{{1, march.UTC()}, {2, march}}
			s.ByName = map[string]newer{"a": s.One}
			s.Many.Set(1, s.One)
		})
		old := newOwner(t, actor.Options[state[older]]{Codec: c}, 2, x.pages)
		old.write(func(s *state[older]) {
			s.One.N++
			slices.Reverse(s.List)
			s.ByName["a"] = older{5}
			s.Many.Set(1, older{5})
		})
		newOwner(t, actor.Options[state[newer]]{Codec: c}, 2, old.pages).want(
			"Europe/Oslo Europe/Oslo UTC Europe/Oslo Europe/Oslo", func(s *state[newer]) any {
				entry, _ := s.Many.Get(1)
				return fmt.Sprint(s.One.At.Location(), s.List[0].At.Location(), s.List[1].At.Location(),
					s.ByName["a"].At.Location(), entry.At.Location())
			})
	}
}

// FuzzAnnotatedPage decodes arbitrary bytes. If that succeeds, the value survives a write.
func FuzzAnnotatedPage(f *testing.F) {
	type state struct{ V map[string]any }
	x := newOwner(f, actor.Options[state]{}, 2, nil)
	x.write(func(s *state) { s.V = map[string]any{"a": march, "b": []*[2]int8{{1, 2}}, "c": map[string]float32{}} })
	f.Add(x.pages["V"].Data)
	f.Fuzz(func(t *testing.T, data []byte) {
		st, err := x.typ.Load(protocol.NewPages([]protocol.Page{{Name: "V", Data: bytes.Clone(data)}}))
		if err != nil {
			return
		}
		decoded := st.Value().(*state).V
		want := observed(reflect.ValueOf(decoded))
		y := newOwner(t, actor.Options[state]{}, 2, nil)
		if y.tryWrite(func(s *state) { s.V = decoded }) == nil {
			y.want(want, func(s *state) any { return observed(reflect.ValueOf(s.V)) })
		}
	})
}

type logEntry struct {
	Text string
	At   time.Time
}

// largeState has fields of which each benchmark fills one.
type largeState struct {
	N      int
	Names  []string
	Counts map[string]int
	Log    []logEntry
}

const largeLength = 10_000

// largeWrites change one element of a field that has largeLength of them.
var largeWrites = map[string]func(s *largeState, n int){
	"slice": func(s *largeState, n int) {
		if s.Names == nil {
			s.Names = slices.Repeat([]string{"name"}, largeLength)
		}
		s.Names[0] = []string{"a", "b"}[n%2]
	},
	"map": func(s *largeState, n int) {
		if s.Counts == nil {
			s.Counts = map[string]int{}
			for i := range largeLength {
				s.Counts[strconv.Itoa(i)] = i
			}
		}
		s.Counts["0"] = n
	},
	"times": func(s *largeState, _ int) {
		if s.Log == nil {
			s.Log = slices.Repeat([]logEntry{{"text", march.UTC()}}, largeLength)
		}
		s.Log[0].At = time.Now()
	},
}

// callsOf returns the work of the host for each kind of call, for a state that write has filled.
func callsOf[S any](t testing.TB, write func(s *S, n int)) map[string]func() {
	x := newOwner(t, actor.Options[S]{}, 2, nil)
	x.write(func(s *S) { write(s, 0) })
	var changes [1]protocol.Change
	n := 0
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	return map[string]func(){
		"query":   func() { x.state() },
		"failure": func() { x.state(); check(x.st.Undo()) },
		"write": func() {
			n++
			write(x.state(), n)
			_, err := x.st.TakeInto(changes[:0])
			check(err)
		},
	}
}

// Decoding a large field would allocate for each of its elements.
func TestLargeStateIsNotDecodedAgain(t *testing.T) {
	for field, write := range largeWrites {
		for kind, call := range callsOf(t, write) {
			call() // the first write looks for fields that this program does not know
			limit := 100.0
			if field == "times" && kind == "write" {
				limit += largeLength // the codec allocates for each time that it encodes
			}
			if got := testing.AllocsPerRun(3, call); got > limit {
				t.Errorf("%s with large %s: got %.0f allocations, want at most %.0f", kind, field, got, limit)
			}
		}
	}
}

func BenchmarkCall(b *testing.B) {
	type counter struct{ N int }
	type stamped struct{ At time.Time }
	all := map[string]map[string]func(){
		"counter": callsOf(b, func(s *counter, n int) { s.N = n + 1 }),
		"time":    callsOf(b, func(s *stamped, _ int) { s.At = time.Now() }),
	}
	for field, write := range largeWrites {
		all["large-"+field] = callsOf(b, write)
	}
	for state, calls := range all {
		for kind, call := range calls {
			b.Run(state+"/"+kind, func(b *testing.B) {
				b.ReportAllocs()
				call()
				for b.Loop() {
					call()
				}
			})
		}
	}
}
