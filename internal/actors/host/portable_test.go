package host_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"pgregory.net/rapid"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
)

// Containers has those of a drawn state. Reflection cannot make generic types.
type Containers struct {
	ByName   actor.Map[string, any]
	ByNumber actor.Map[int8, Derived]
	Times    actor.List[time.Time]
	Bytes    actor.Blob
	Hidden   actor.List[string] `json:"-"`
}

func drawn[T any](d *drawer) (v T) {
	d.fill(reflect.ValueOf(&v).Elem(), 2)
	return v
}

func (c *Containers) draw(d *drawer) {
	for range choose(d, 0, 1, 3) {
		c.ByName.Set(choose(d, "", "a", "a/b", "\xff", "\xfe"), drawn[any](d))
		c.ByNumber.Set(choose[int8](d, -128, 0, 10, 9), drawn[Derived](d))
		c.Times.Append(drawn[time.Time](d))
		c.Hidden.Append(drawn[string](d))
		c.Bytes.WriteAt([]byte(choose(d, "a", "\x00")), choose[int64](d, 0, 4095, 9000))
	}
	c.Times.Trim(choose[uint64](d, 0, 1))
}

func (c *Containers) observed() string {
	var out strings.Builder
	fmt.Fprintf(&out, "%d %q", c.Times.First(), c.Bytes.Bytes())
	add := func(key, value any) bool {
		fmt.Fprintf(&out, " %#v: %s", key, observed(reflect.ValueOf(&value).Elem()))
		return true
	}
	c.ByName.All()(func(k string, v any) bool { return add(k, v) })
	c.ByNumber.All()(func(k int8, v Derived) bool { return add(k, v) })
	c.Times.All()(func(i uint64, v time.Time) bool { return add(i, v) })
	c.Hidden.All()(func(i uint64, v string) bool { return add(i, v) })
	return out.String()
}

// exportLine returns the line that an export has for some pages.
func exportLine(t rapid.TB, typ *host.Type, pages map[string][]byte) []byte {
	p, _, err := typ.Export(pages)
	if err != nil {
		t.Fatal(err)
	}
	line, err := json.Marshal(p)
	if err != nil || !utf8.Valid(line) {
		t.Fatalf("got the line %q, %v, want valid text", line, err)
	}
	return line
}

func importLine(typ *host.Type, line []byte) (map[string][]byte, error) {
	var p host.Portable
	if err := codec.ReadJSON(line, &p); err != nil {
		return nil, err
	}
	return typ.PagesOf(&p, 1)
}

// Export, import and export give equal bytes, and a handler cannot tell the imported state from the original.
func TestDrawnStatesSurviveAnExport(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		for range 3 {
			checkDrawnExport(&drawer{T: t})
		}
	})
}

func checkDrawnExport(d *drawer) {
	fields := []reflect.StructField{
		{Name: "A", Type: d.typ(3, false)},
		{Name: "B", Type: d.typ(2, false), Tag: choose[reflect.StructTag](d, "", `json:"-"`, `json:"A"`, `page:"b" json:"bee"`)},
		{Name: "C", Type: reflect.TypeFor[Containers]()},
	}
	c := choose(d, actor.CBOR, actor.JSON, actor.Codec(gobCodec{}))
	typ := &host.Type{Name: "drawn", State: reflect.StructOf(fields), Codec: c}
	if _, err := host.TypesOf([]host.Ref{typ.Init()}); err != nil {
		d.Fatal(err)
	}
	activate := func(pages map[string][]byte) (*host.State, reflect.Value, *Containers) {
		st, _, err := typ.Activate(protocol.PagesFrom(pages), choose(d, 2, 2, 1))
		if err != nil {
			d.Fatal(err)
		}
		v := reflect.ValueOf(st.Value()).Elem()
		return st, v, v.Field(2).Addr().Interface().(*Containers)
	}
	observe := func(pages map[string][]byte) string {
		_, v, containers := activate(pages)
		text := observed(v.Field(0)) + "\n" + observed(v.Field(1)) + "\n" + containers.observed()
		// A page of cluster version 1 may be decoded in time.Local. If that is UTC, each write stores it as such.
		return strings.ReplaceAll(text, `in "Local"`, `in "UTC"`)
	}

	st, v, containers := activate(nil)
	d.fill(v.Field(0), 4)
	d.fill(v.Field(1), 4)
	if c == actor.CBOR { // the others refuse some values, for which a container panics
		containers.draw(d)
	}
	changes, err := st.Take()
	if err != nil { // TestDrawnStatesSurviveAMove says when that may happen
		return
	}
	stored := kinds.PagesAfter(protocol.Pages{}.Each(), changes)
	line := exportLine(d, typ, stored)
	imported, err := importLine(typ, line)
	if err != nil {
		d.Fatalf("%T, %s: cannot import %s: %v", c, typ.State, line, err)
	}
	if again := exportLine(d, typ, imported); !bytes.Equal(again, line) {
		d.Fatalf("%T, %s: got the second export\n%s, want\n%s", c, typ.State, again, line)
	}
	if got, want := observe(imported), observe(stored); got != want {
		d.Fatalf("%T, %s, %s: got\n%s, want\n%s", c, typ.State, line, got, want)
	}
}

// storedAs returns the pages of a state.
func storedAs[S any](t *testing.T, state S) map[string][]byte {
	st, err := host.TypeOf(actor.NewType("typ", actor.Options[S]{})).Load(protocol.Pages{})
	if err != nil {
		t.Fatal(err)
	}
	*st.Value().(*S) = state
	changes, err := st.Take()
	if err != nil {
		t.Fatal(err)
	}
	return kinds.PagesAfter(protocol.Pages{}.Each(), changes)
}

func TestExportIsRawOnlyWhereJSONLosesData(t *testing.T) {
	type older struct{ Address struct{ City string } }
	type current struct{ Address struct{ City, Street string } }
	type newer struct {
		Address struct{ City, Street, Floor string }
		Age     int
	}
	typ := host.TypeOf(actor.NewType("typ", actor.Options[current]{}))
	var before older
	before.Address.City = "Oslo"
	const want = `{"schema":0,"state":{"Address":{"City":"Oslo","Street":""}}}`
	if got := exportLine(t, typ, storedAs(t, before)); string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}

	after := newer{Age: 7}
	after.Address.City = "Oslo"
	after.Address.Floor = "3rd"
	stored := storedAs(t, after)
	line := exportLine(t, typ, stored)
	if imported, err := importLine(typ, line); err != nil || !reflect.DeepEqual(imported, stored) {
		t.Errorf("%s: got %q, %v, want the fields of the newer program: %q", line, imported, err, stored)
	}
	edited := bytes.Replace(line, []byte("Oslo"), []byte("Rome"), 1)
	if _, err := importLine(typ, edited); err == nil || !strings.Contains(err.Error(), "field Address: it was changed") {
		t.Errorf("%s: got %v, want an error for the change that raw would undo", edited, err)
	}
}
