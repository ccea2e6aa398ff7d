package host_test

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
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
	"chainmail/internal/actors/logs"
	"chainmail/internal/binenc"
	"chainmail/internal/rows"
	"chainmail/internal/test/testenv"
	"chainmail/internal/transfer"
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
	var row transfer.Row
	if err := codec.ReadJSON(line, &row); err != nil {
		return nil, err
	}
	return typ.PagesOf(&row.Portable, 1)
}

// Export, import and export give equal bytes, also through CSV, and a handler cannot tell the imported state from the original.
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

	table := exportTable(d, typ, stored)
	if imported, err = importTable(typ, table); err != nil {
		d.Fatalf("%T, %s: cannot import\n%s: %v", c, typ.State, table, err)
	}
	// The line tells more states apart than the table would.
	if again := exportLine(d, typ, imported); !bytes.Equal(again, line) {
		d.Fatalf("%T, %s: after the import of\n%s got\n%s, want\n%s", c, typ.State, table, again, line)
	}
}

// exportTable returns the CSV file that an export has for some pages.
func exportTable(t rapid.TB, typ *host.Type, pages map[string][]byte) []byte {
	var file bytes.Buffer
	p, _, err := typ.Export(pages)
	w := rows.ToTable(&file, rows.LayoutOf(typ.Columns()))
	if err := errors.Join(err, w.Write(&transfer.Row{Key: "k", Portable: p}), w.Flush()); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}

func importTable(typ *host.Type, file []byte) (map[string][]byte, error) {
	table, err := rows.NewTable(bytes.NewReader(file), "f", rows.Format{}, rows.LayoutOf(typ.Columns()), func(int) {})
	if err != nil {
		return nil, err
	}
	defer table.Close()
	row, err := testenv.First(rows.FromTable(table, "f"))
	if err != nil {
		return nil, err
	}
	return importLine(typ, row.Value)
}

func TestImportRefusesPagesThatNoHandlerCouldWrite(t *testing.T) {
	type state struct {
		List actor.List[int]      `json:"-"`
		Map  actor.Map[int8, int] `json:"-"`
		Blob actor.Blob           `json:"-"`
		Logo actor.Blob
	}
	typ := host.TypeOf(actor.NewType("typ", actor.Options[state]{}))
	header := func(numbers ...uint64) (page []byte) {
		for _, n := range numbers {
			page = binenc.AppendNumber(page, n)
		}
		return binenc.Append(binenc.Append(nil, "/"), page)
	}
	entry := func(n uint64, value string) []byte {
		return binenc.Append(binenc.Append(nil, binary.BigEndian.AppendUint64([]byte("/"), n)), value)
	}
	for _, c := range []struct {
		name, field string
		pages       []byte
	}{
		{"element outside the bounds", "List", slices.Concat(header(0, 1), entry(1, "\x01"))},
		{"bounds that would wrap", "List", header(math.MaxUint64, math.MaxUint64)},
		{"key of another type", "Map", entry(1<<63+200, "\x01")},
		{"key that is no number", "Map", header(1)},
		{"huge blob", "Blob", header(1 << 40)},
		{"bytes beyond the end", "Blob", slices.Concat(header(1), entry(0, "ab"))},
		{"block beyond the end", "Blob", slices.Concat(header(1), entry(1<<52, "a"))},
		{"damaged reminder", "@remind", header(1)},
	} {
		_, err := typ.PagesOf(&host.Portable{State: []byte("{}"), Raw: map[string][]byte{c.field: c.pages}}, 1)
		if err == nil || !strings.Contains(err.Error(), `"raw" contains no valid pages`) {
			t.Errorf("%s: got %v, want a refusal", c.name, err)
		}
	}
	testenv.SkipIfShort(t)
	zeros := fmt.Appendf(nil, `{"Logo":"%s"}`, strings.Repeat("AAAA", protocol.MaxStateBytes/3+1))
	if _, err := typ.PagesOf(&host.Portable{State: zeros}, 1); err == nil {
		t.Error("got no error for a blob that could never be exported")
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

// A state within the limits may have more JSON than a request takes.
func TestEachExportedRowFitsIntoARequest(t *testing.T) {
	testenv.SkipIfShort(t)
	type state struct {
		Flags []bool
		Text  string
		Name  string
	}
	typ := host.TypeOf(actor.NewType("typ", actor.Options[state]{}))
	for name, s := range map[string]state{
		"many values": {Flags: make([]bool, codec.MaxJSONValues), Name: "Ada"},
		"many bytes":  {Text: strings.Repeat("\xff", protocol.DefaultState-100), Name: "Ada"},
	} {
		stored := storedAs(t, s)
		line := exportLine(t, typ, stored)
		var counter codec.JSONCounter
		counter.Add(line)
		if counter.Values >= codec.MaxJSONValues || len(line) > 6*protocol.DefaultState || !bytes.Contains(line, []byte(`"Ada"`)) {
			t.Errorf("%s: got %d values in %d bytes, want a row that fits and shows the name", name, counter.Values, len(line))
		}
		if imported, err := importLine(typ, line); err != nil || !reflect.DeepEqual(imported, stored) {
			t.Errorf("%s: got %v or other pages, want the stored ones", name, err)
		}
	}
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

// The exporting program lacks a field, and a field of a struct. An edit must still be noticed.
func TestNewerProgramImportsTheExportOfAnOlderOne(t *testing.T) {
	type older struct{ Address struct{ City string } }
	type newer struct {
		Address struct{ City, Floor string }
		Age     int
	}
	state := newer{Age: 7}
	state.Address.City = "Oslo"
	state.Address.Floor = "3rd"
	stored := storedAs(t, state)
	line := string(exportLine(t, host.TypeOf(actor.NewType("typ", actor.Options[older]{})), stored))
	typ := host.TypeOf(actor.NewType("typ", actor.Options[newer]{}))
	for _, c := range []struct {
		old, new string
		isEdit   bool
	}{
		{"", "", false},
		{`"City":"Oslo"`, ` "City": "\u004fslo"`, false},
		{`"Oslo"`, `"Rome"`, true},
		{`"City":"Oslo"`, "", true},
		{`"Address":{"City":"Oslo"}`, "", true},
		{`"state":{`, `"state":{"Age":8,`, true},
	} {
		text := strings.Replace(line, c.old, c.new, 1)
		imported, err := importLine(typ, []byte(text))
		if c.isEdit && (err == nil || !strings.Contains(err.Error(), "it was changed")) {
			t.Errorf("%s: got %v, want an error for the change that raw would undo", text, err)
		}
		if !c.isEdit && (err != nil || !reflect.DeepEqual(imported, stored)) {
			t.Errorf("%s: got %q, %v, want %q", text, imported, err, stored)
		}
	}
}

func TestExportOfLogsByAnOlderProgram(t *testing.T) {
	type older struct {
		Posts actor.Log[struct{ Text string }]
	}
	type post struct{ Text, By string }
	type newer struct{ Posts actor.Log[post] }
	exporter := host.TypeOf(actor.NewType("typ", actor.Options[older]{}))
	importer := host.TypeOf(actor.NewType("typ", actor.Options[newer]{}))
	from, errFrom := exporter.PortableLog("Posts")
	to, errTo := importer.PortableLog("Posts")
	value, errValue := actor.CBOR.Marshal(post{"hello", "Ada"})
	if err := errors.Join(errFrom, errTo, errValue); err != nil {
		t.Fatal(err)
	}
	entry, err := from.Export(logs.Entry{Value: value})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := to.BatchOf("", &entry, 1); err != nil || !bytes.Equal(entry.Stored, value) {
		t.Errorf("got %v for the entry %+v, want it to be imported with its stored value", err, entry)
	}
	entry.Value = []byte(`{"Text":"bye"}`)
	if _, err := to.BatchOf("", &entry, 1); err == nil {
		t.Error("got no error for an edit that raw would undo")
	}

	_, _, err = exporter.Export(map[string][]byte{logs.PagePrefix("Audit"): logs.HeadWithoutEntries()})
	if err == nil || !strings.Contains(err.Error(), "Audit") {
		t.Errorf("got %v, want an error that names the log which the program lacks", err)
	}
}
