package host_test

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
)

// Day gets its encoding from the time that it embeds.
type Day struct{ time.Time }

// Optional is omitted unless it is valid.
type Optional struct {
	N       int
	IsValid bool
}

func (o Optional) IsZero() bool { return !o.IsValid }

// Base is embedded as a pointer, and may have no field to encode.
type Base struct {
	At   time.Time `json:",omitzero"`
	Tags []string  `json:",omitempty"`
}

type Derived struct {
	*Base
	N int
}

// Tree embeds itself, so codecs omit that field.
type Tree struct {
	*Tree
	N int
}

type gobCodec struct{}

func (gobCodec) Marshal(v any) (_ []byte, err error) {
	defer func() {
		if p := recover(); p != nil { // at a nil pointer
			err = fmt.Errorf("%v", p)
		}
	}()
	var b bytes.Buffer
	err = gob.NewEncoder(&b).Encode(v)
	return b.Bytes(), err
}

func (gobCodec) Unmarshal(data []byte, v any) error {
	return gob.NewDecoder(bytes.NewReader(data)).Decode(v)
}

func zoneNamed(name string) *time.Location {
	zone, err := time.LoadLocation(name)
	if err != nil {
		panic(err)
	}
	return zone
}

var (
	oslo       = zoneNamed("Europe/Oslo")
	drawnZones = []*time.Location{time.UTC, oslo, zoneNamed("America/St_Johns"), zoneNamed("Etc/GMT+1"),
		time.FixedZone("", 3600), time.FixedZone("CET", 7), time.FixedZone("Europe/Oslo", 0)}

	// These may also be the types of values in an interface.
	commonTypes = typesOf(false, 0, int8(0), int64(0), uint8(0), uint64(0), float32(0), 0.0, "", time.Time{},
		time.Duration(0), big.Int{}, json.RawMessage{})
	ownTypes = append(typesOf(Day{}, Optional{}, Derived{}, Tree{}), reflect.TypeFor[any](), reflect.TypeFor[any]())
)

func typesOf(values ...any) (types []reflect.Type) {
	for _, v := range values {
		types = append(types, reflect.TypeOf(v))
	}
	return types
}

// drawer draws types and values.
type drawer struct {
	*rapid.T
	references []reflect.Value // the pointers, slices and maps so far, which later ones may share
}

func choose[T any](d *drawer, all ...T) T { return rapid.SampledFrom(all).Draw(d.T, "") }

// typ draws a type. If isCommon is set, an interface can keep its values.
func (d *drawer) typ(depth int, isCommon bool) reflect.Type {
	kind := choose(d, "common", "own", "pointer", "slice", "array", "map", "struct")
	switch {
	case kind == "own" && !isCommon:
		return choose(d, ownTypes...)
	case depth == 0:
	case kind == "pointer":
		return reflect.PointerTo(d.typ(depth-1, isCommon))
	case kind == "slice":
		return reflect.SliceOf(d.typ(depth-1, isCommon))
	case kind == "array":
		return reflect.ArrayOf(2, d.typ(depth-1, isCommon))
	case kind == "map" && isCommon:
		return reflect.MapOf(reflect.TypeFor[string](), choose(d, reflect.TypeFor[any](), d.typ(depth-1, isCommon)))
	case kind == "map":
		return reflect.MapOf(choose(d, typesOf("", 0, time.Time{})...), d.typ(depth-1, isCommon))
	case kind == "struct" && !isCommon:
		tags := []reflect.StructTag{"", `json:",omitempty"`, `json:",omitzero"`}
		return reflect.StructOf([]reflect.StructField{
			{Name: "X", Type: d.typ(depth-1, isCommon), Tag: choose(d, tags...)},
			{Name: "Y", Type: d.typ(depth-1, isCommon), Tag: choose(d, tags...)},
		})
	}
	return choose(d, commonTypes...)
}

// fill draws a value for v, which is zero.
func (d *drawer) fill(v reflect.Value, depth int) {
	switch p := v.Addr().Interface().(type) {
	case *time.Time:
		*p = choose(d, time.Time{}, time.Unix(1803855600, 1), time.Unix(-3e9, 0)).In(choose(d, drawnZones...))
	case *Day: // its methods would drop the seconds of an offset, which old times have
		p.Time = choose(d, time.Time{}, time.Unix(1803855600, 1).UTC(), time.Unix(1803855600, 0).In(oslo))
	case *big.Int:
		p.Lsh(big.NewInt(choose[int64](d, 0, -1, 3)), choose[uint](d, 0, 70))
	case *json.RawMessage:
		*p = choose(d, nil, []byte("null"), []byte(`{ "a": "<" }`))
	case *string:
		*p = choose(d, "", "a", "b", "\xff")
	case *bool:
		*p = choose(d, false, true)
	default:
		d.fillByKind(v, depth)
	}
}

func (d *drawer) fillByKind(v reflect.Value, depth int) {
	switch t := v.Type(); {
	case v.CanInt():
		v.SetInt(choose[int64](d, 0, 3, -1, math.MaxInt64))
	case v.CanUint():
		v.SetUint(choose[uint64](d, 0, 3, math.MaxUint64))
	case v.CanFloat():
		v.SetFloat(choose(d, 0, math.Copysign(0, -1), 3, 0.1))
	case t.Kind() == reflect.Struct:
		for i := range v.NumField() {
			d.fill(v.Field(i), depth)
		}
	case t.Kind() == reflect.Array:
		d.fill(v.Index(0), depth)
		d.fill(v.Index(1), depth)
	case depth == 0 || choose(d, false, false, false, true): // it stays nil
	case t.Kind() == reflect.Interface:
		content := reflect.New(d.typ(2, true)).Elem()
		d.fill(content, depth-1)
		v.Set(content)
	default:
		d.fillReference(v, depth-1)
	}
}

func (d *drawer) fillReference(v reflect.Value, depth int) {
	t := v.Type()
	if i := slices.IndexFunc(d.references, func(r reflect.Value) bool { return r.Type() == t }); i >= 0 && choose(d, false, true) {
		v.Set(d.references[i])
		return
	}
	n := choose(d, 0, 1, 2)
	switch t.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		d.fill(v.Elem(), depth)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(t, n, n))
		for i := range n {
			d.fill(v.Index(i), depth)
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		for i := range n {
			key, elem := reflect.New(t.Key()).Elem(), reflect.New(t.Elem()).Elem()
			key.Set(reflect.ValueOf(map[reflect.Kind]any{reflect.String: "k" + fmt.Sprint(i), reflect.Int: i,
				reflect.Struct: time.Unix(int64(i), 0).In(choose(d, time.UTC, oslo))}[key.Kind()]))
			d.fill(elem, depth)
			v.SetMapIndex(key, elem)
		}
	}
	d.references = append(d.references, reflect.ValueOf(v.Interface()))
}

// observed describes all that a handler can find out about a value, except for what is shared.
func observed(v reflect.Value) string {
	switch x := v.Interface().(type) {
	case time.Time:
		if v.Kind() != reflect.Interface {
			return fmt.Sprintf("%v in %q, later %v", x, x.Location(), x.AddDate(0, 1, 0).Unix())
		}
	case big.Int:
		return "big " + x.String()
	}
	var parts []string
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return "nil"
		}
		return fmt.Sprintf("%s(%s)", v.Elem().Type(), observed(v.Elem()))
	case reflect.Struct:
		for i := range v.NumField() {
			parts = append(parts, observed(v.Field(i)))
		}
	case reflect.Map:
		for key, elem := range v.Seq2() {
			parts = append(parts, observed(key)+": "+observed(elem))
		}
		slices.Sort(parts)
	case reflect.Slice, reflect.Array:
		for _, elem := range v.Seq2() {
			parts = append(parts, observed(elem))
		}
	default:
		return fmt.Sprintf("%#v", v)
	}
	if (v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.IsNil() {
		return "nil"
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// touch changes each number in v once, in place. What is shared changes more than once.
func touch(v reflect.Value) {
	switch {
	case v.Type() == reflect.TypeFor[big.Int]():
		if n, ok := reflect.TypeAssert[big.Int](v); ok && n.Sign() != 0 {
			n.Bits()[len(n.Bits())-1] += 2
		}
	case v.Type() == reflect.TypeFor[time.Time]() || v.Type() == reflect.TypeFor[json.RawMessage]():
	case v.CanInt() && v.CanSet():
		v.SetInt(v.Int() + 1)
	case v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface:
		if !v.IsNil() {
			touch(v.Elem())
		}
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			touch(v.Field(i))
		}
	case v.Kind() == reflect.Slice || v.Kind() == reflect.Array:
		for _, elem := range v.Seq2() {
			touch(elem)
		}
	case v.Kind() == reflect.Map:
		for key, elem := range v.Seq2() {
			changed := reflect.New(elem.Type()).Elem()
			changed.Set(elem)
			touch(changed)
			v.SetMapIndex(key, changed)
		}
	}
}

// After any write, a state is the same in memory as after a move, and behaves the same. From cluster
// version 2 on, it is also what the handler has stored.
func TestDrawnStatesSurviveAMove(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		for range 10 { // a drawn state is small
			checkDrawnState(&drawer{T: t})
		}
	})
}

func checkDrawnState(d *drawer) {
	first := d.typ(3, false)
	fields := []reflect.StructField{{Name: "A", Type: first}, {Name: "B", Type: choose(d, first, d.typ(2, false))}}
	if hasCache := choose(d, false, true); hasCache {
		fields = append(fields, reflect.StructField{Name: "Cache", Type: reflect.TypeFor[*int](), Tag: `page:"-"`})
	}
	c := choose(d, actor.CBOR, actor.JSON, actor.Codec(gobCodec{}))
	cluster := choose(d, 2, 2, 1)
	typ := &host.Type{Name: "drawn", State: reflect.StructOf(fields), Codec: c}
	if _, err := host.TypesOf([]host.Ref{typ.Init()}); err != nil {
		d.Fatal(err)
	}
	activate := func(pages map[string]protocol.Page) (*host.State, reflect.Value) {
		st, _, err := typ.Activate(pagesOf(pages), cluster)
		if err != nil {
			d.Fatal(err)
		}
		return st, reflect.ValueOf(st.Value()).Elem()
	}
	check := func(what string, got reflect.Value, want string) {
		if got := observed(got); got != want {
			d.Fatalf("%T at cluster version %d, %s:\n%s: got\n%s, want\n%s", c, cluster, typ.State, what, got, want)
		}
	}

	st, v := activate(nil)
	d.fill(v.Field(0), 4)
	d.fill(v.Field(1), 4)
	written := observed(v)
	changes, err := st.Take()
	if err != nil {
		// JSON cannot decode a big.Int in a map, where it is not addressable. Package gob refuses much.
		if c == actor.CBOR || c == actor.JSON && !strings.Contains(written, "big ") || !strings.Contains(err.Error(), "field") {
			d.Fatalf("%T refuses %s, %s: %v", c, typ.State, written, err)
		}
		return
	}
	if cluster == 2 {
		check("after the write", v, written)
	}
	for _, ch := range changes {
		f, _ := typ.State.FieldByName(ch.Name)
		if cluster == 1 && !ch.Delete && c.Unmarshal(ch.Data, reflect.New(f.Type).Interface()) != nil {
			d.Fatalf("the codec alone cannot decode %x, which cluster version 1 has stored", ch.Data)
		}
	}
	stored := observed(v)
	pages := applied(map[string]protocol.Page{}, changes)
	_, moved := activate(pages)
	check("after a move", moved, stored)

	touch(v)
	touch(moved)
	check("after the same changes in both", v, observed(moved))
	if err := st.Undo(); err != nil {
		d.Fatal(err)
	}
	check("after a failed handler", v, stored)
}
