package rows

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"chainmail/internal/actors/schema"
	"chainmail/internal/transfer"
)

type person struct {
	ID     int64     `json:"id,omitempty"`
	Name   string    `json:"name"`
	Nick   *string   `json:"nick"`
	Note   *string   `json:"@note,omitempty"`
	Count  uint64    `json:"count"`
	Price  float64   `json:"price"`
	Active bool      `json:"active"`
	Born   time.Time `json:"born"`
	Tags   []string  `json:"tags"`
	Data   []byte    `json:"data"`
}

var people = Layout{State: schema.ColumnsOf(reflect.TypeFor[person]())}

// readTable returns the objects of a typed CSV file and its notes, or its error.
func readTable(src, key string, l Layout) (objects []string, notes string, err error) {
	table, err := NewTable(strings.NewReader(src), "f", Format{Key: key}, l, func(int) {})
	if err != nil {
		return nil, "", err
	}
	defer table.Close()
	for {
		var object json.RawMessage
		if _, err := table.Next(&object); errors.Is(err, io.EOF) {
			return objects, strings.Join(table.Notes(), "\n"), nil
		} else if err != nil {
			return nil, "", err
		}
		objects = append(objects, string(object))
	}
}

func TestTableReadsWhatIsUnambiguous(t *testing.T) {
	const day, noon = `"2024-02-01T00:00:00Z"`, `"2024-02-01T12:30:00+01:00"`
	// Each case is a separator, a field and its cells. It wants the value of the first cell, or an error.
	for cells, want := range map[string]string{
		";|price|2,5":                      "2.5",
		";|price|1.234|1.234,50":           "1234",
		";|price|1,234|0,125":              "1.234",
		";|price|1.234|2.5":                "1.234",
		";|price|−1\u00a0234,5":            "-1234.5",
		";|price|1'234.5":                  "1234.5",
		";|price|+.5E-3":                   "0.5E-3",
		",|price|1.234":                    "say which with --decimal",
		`,|price|1.234|"2,5"`:              "1234",
		`,|price|"1,234"|"1,234,567"`:      "1234",
		`,|count|"1,234"`:                  "say which with --decimal",
		";|count|1.234":                    "say which with --decimal",
		",|count|1.234|1.234.567":          "1234",
		",|count|007.0":                    "7",
		",|count|18446744073709551615":     "18446744073709551615",
		",|active|YES":                     "true",
		",|active|Nein":                    "false",
		",|active|0":                       "false",
		",|born|2024-02-01":                day,
		",|born|01.02.2024":                day,
		",|born|1/2/2024|13/2/2024":        day,
		",|born|02/01/2024|2/13/2024":      day,
		";|born|Feb 1, 2024, 12:00 am":     day,
		",|born|1-FEB-2024 0:00 UTC":       day,
		",|born|2024-02-01 12:30:00+01":    noon,
		",|born|2024-02-01T12:30:00+01:00": noon,
		",|born|2/2/2024":                  `"2024-02-02T00:00:00Z"`,
		`,|tags|"[""a""]"`:                 `["a"]`,
		",|name|'=1":                       `"'=1"`,
		`,|nick|""`:                        `""`,

		";|price|7|1.234":            `f:3: column "price" contains "1.234", which may be 1.234 or 1234`,
		`,|price|"1,234"`:            "which may be 1234 or 1.234",
		";|price|2,5|2.5":            `f:3: column "price" contains "2.5", but "2,5" in line 2`,
		";|price|1,23,4":             "is not a number",
		",|price|5%":                 "is not a number",
		",|price|-":                  "is not a number",
		",|price|Inf":                "is not a number",
		",|count|1.000":              "which may be 1.000 or 1000",
		",|count|1.234":              "say which with --decimal",
		";|count|1,234":              "say which with --decimal",
		"\t|count|1.234":             "say which with --decimal",
		";|count|2,5":                "is not an integer",
		",|count|1.23457E+18":        "is not an integer",
		",|active|2":                 "neither true nor false",
		",|born|1/2/2024|3/4/2024":   `f:2: column "born" contains "1/2/2024", which may be "2024-01-02T00:00:00Z" or ` + day,
		",|born|13/2/2024|2/13/2024": `but "13/2/2024" in line 2`,
		",|born|1/13/24":             "write the year with four digits",
		",|born|2024-02-30":          "is not a date",
		",|born|45323":               "is not a date",
		",|born|2024-02-01 9:00 CST": "is not a date",
		",|tags|a":                   `f:2: column "tags" contains "a", which is not JSON`,
		",|age,expires|7,":           `f:1: the type has no fields for the columns ["age" "expires"]`,
		",|name,NAME|a,b":            `f:1: two columns are for "name"`,
	} {
		parts := strings.Split(cells, "|")
		src := "k" + parts[0] + parts[1] + "\n"
		for _, cell := range parts[2:] {
			src += "a" + parts[0] + cell + "\n"
		}
		objects, _, err := readTable(src, "k", people)
		if err != nil && (len(want) < len("is not a date") || !strings.Contains(err.Error(), want)) ||
			err == nil && objects[0] != `{"key":"a","state":{"`+parts[1]+`":`+want+"}}" {
			t.Errorf("%s: got %s, %v, want %s", cells, objects, err, want)
		}
	}
}

func TestTableNamesSeveralBadRows(t *testing.T) {
	_, _, err := readTable("k,count,born\na,1,\n"+strings.Repeat("b,x,y\nc,2,\n", 2*transfer.MaxFaults), "k", people)
	faults, _ := errors.AsType[transfer.Faults](err)
	if len(faults) != transfer.MaxFaults || !strings.HasPrefix(faults[1].Error(), `f:5: column "count" contains "x"`) {
		t.Errorf("got %v, want the first cells of the first %d bad rows", err, transfer.MaxFaults)
	}
}

func TestTableMatchesColumnsToFields(t *testing.T) {
	objects, notes, err := readTable("People\r\n;ID;Nick;count;price;_expires\r\n0;007;;\"\";NA;2030-01-01\r\n", "id", people)
	want := []string{`{"key":"007","expires":"2030-01-01T00:00:00Z","state":{"id":7,"nick":null}}`}
	wantNotes := "the header is in line 2; what is above it is skipped\nthe column without a name is skipped\n" +
		`the fields ["name" "@note" "active" "born" "tags" "data"] have no column, so they become zero` + "\n" +
		`column "price" contains a word such as NA, NULL or \N in line 3; that is read as an empty cell` + "\n" +
		`column "_expires" has no time zone in line 3; UTC is used`
	if err != nil || !reflect.DeepEqual(objects, want) || notes != wantNotes {
		t.Errorf("got %s, %q, %v, want %s, %q", objects, notes, err, want, wantNotes)
	}
	if _, _, err := readTable("id,name\n", "", people); err == nil || !strings.Contains(err.Error(), "with --key") {
		t.Errorf("without a key column: got %v", err)
	}
}

func TestTableNotesSumsUnderAnExport(t *testing.T) {
	if _, notes, err := readTable("_key,count\na,1\nTotal,1\n", "", people); !strings.Contains(notes, `the key "Total"`) {
		t.Errorf("got %q, %v, want a note on the last row", notes, err)
	}
}

func TestTableMatchesNamesOfSeveralWords(t *testing.T) {
	l := Layout{State: schema.ColumnsOf(reflect.TypeFor[struct{ FirstName, EMail, Email string }]())}
	for header, want := range map[string]string{
		"first_name": `{"FirstName":"x"}`,
		"First Name": `{"FirstName":"x"}`,
		"FIRST-NAME": `{"FirstName":"x"}`,
		"Email":      `{"Email":"x"}`,
		"email":      `could be any of the fields ["EMail" "Email"]`,
	} {
		if objects, _, err := readTable("k,"+header+"\na,x\n", "k", l); !strings.Contains(fmt.Sprint(objects, err), want) {
			t.Errorf("%s: got %s, %v, want %s", header, objects, err, want)
		}
	}
}

func writeTable(l Layout, objects ...string) (string, error) {
	var file bytes.Buffer
	w := NewTableWriter(&file, l)
	for _, object := range objects {
		if err := w.Write([]byte(object)); err != nil {
			return "", err
		}
	}
	err := w.Flush()
	return file.String(), err
}

// formula matches a cell that a spreadsheet may run. A negative number is none.
var formula = regexp.MustCompile(`^[\t\r]|^[ "]*([=+@]|-($|\D))`)

func TestTableReadsBackWhatWasWritten(t *testing.T) {
	piece := rapid.SampledFrom([]string{"=", "-", "+", "@", "'", `"`, ",", ";", "|", "\t", "\r", "\n", " ", "\u00a0",
		"\ufeff", "\x00", "ä", "a", "_key", "null"})
	text := rapid.Map(rapid.SliceOfN(piece, 0, 5), func(pieces []string) string { return strings.Join(pieces, "") })
	line := rapid.Custom(func(t *rapid.T) string {
		zone := time.FixedZone("", 900*rapid.IntRange(-48, 56).Draw(t, "zone"))
		p := person{
			Name: text.Draw(t, "name"), Nick: rapid.Ptr(text, true).Draw(t, "nick"), Note: rapid.Ptr(text, true).Draw(t, "note"),
			ID: rapid.Int64().Draw(t, "id"), Count: rapid.Uint64().Draw(t, "count"), Active: rapid.Bool().Draw(t, "active"),
			Price: rapid.OneOf(rapid.Just(1.234), rapid.Float64Range(-math.MaxFloat64, math.MaxFloat64)).Draw(t, "price"),
			Born:  time.Unix(0, rapid.Int64().Draw(t, "born")).In(zone),
			Tags:  rapid.SliceOfN(text, 0, 2).Draw(t, "tags"),
			Data:  rapid.SampledFrom([][]byte{nil, {}, {0xf8}}).Draw(t, "data"),
		}
		b, _ := json.Marshal(map[string]any{"key": text.Filter(func(s string) bool { return s != "" }).Draw(t, "key"), "state": p})
		return string(b)
	})
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.SliceOfN(line, 1, 4).Draw(t, "lines")
		layout := rapid.SampledFrom([]Layout{people, people, {}}).Draw(t, "layout")
		file, err := writeTable(layout, want...)
		if err != nil {
			t.Fatal(err)
		}
		if got, notes, err := readTable(file, "", layout); err != nil || notes != "" || !reflect.DeepEqual(got, want) {
			t.Fatalf("%q: got %s, %q, %v, want %s", file, got, notes, err, want)
		}
		all, err := csv.NewReader(strings.NewReader(file)).ReadAll()
		if err != nil || len(all) != 1+len(want) {
			t.Fatalf("%q: encoding/csv finds %d records, %v", file, len(all), err)
		}
		for _, record := range all {
			for _, cell := range record {
				for _, part := range append(strings.FieldsFunc(cell, func(c rune) bool { return strings.ContainsRune(";\t\r\n", c) }), cell) {
					if formula.MatchString(part) {
						t.Fatalf("the cell %q may run as a formula", cell)
					}
				}
			}
		}
	})
}

func TestTableWriterKeepsOrRefuses(t *testing.T) {
	name := Layout{State: []schema.Column{{Name: "name", Kind: schema.Text}}}
	large := `{"key":"a","state":{"name":"` + strings.Repeat("x", maxStartBytes) + `"}}`
	for _, x := range []struct {
		layout       Layout
		object, want string
	}{
		{name, `{"key":"_key","state":{"name":"name"}}`, "_key,_expires,name\n_key,,name\n"},
		{name, `{"key":"=1","state":{"name":"'t Hooft"}}`, "'=1,,'t Hooft\n"},
		{name, `{"key":"a","state":{}}`, "a,,\n"},
		{name, large, "xx\n"},
		{Layout{Extra: []schema.Column{{Name: "n", Kind: schema.Integer}}}, `{"key":"a","n":-1,"state":null}`, "a,,-1,null\n"},
		{Layout{State: []schema.Column{{Name: "_key", Kind: schema.Text}}}, `{"key":"a","state":{"_key":"b"}}`, "_expires,_state\n"},
		{name, `{"key":"a","state":{"name":null}}`, `null does not fit the column "name"`},
		{name, `{"key":"a","expires":5}`, "5 does not fit"},
		{name, `{"key":"a","state":{"age":7}}`, `no column for ["age"]`},
		{name, `{"key":"a","state":"not shown"}`, "is not an object"},
	} {
		file, err := writeTable(x.layout, x.object)
		if err != nil {
			file = err.Error()
		} else if got, _, err := readTable(file, "", x.layout); err != nil || !reflect.DeepEqual(got, []string{x.object}) {
			t.Errorf("%.100s is read back as %.100s, %v", x.object, got, err)
		}
		if !strings.Contains(file, x.want) {
			t.Errorf("%.100s: got %.100q, want %q", x.object, file, x.want)
		}
	}
}

// Whatever is read can be written, and is then read the same again.
func FuzzTable(f *testing.F) {
	f.Add("_key;price;born;count;name\na;1.234,5;1/13/2024 1:00 PM;7;'=1\n")
	f.Fuzz(func(t *testing.T, src string) {
		objects, _, _ := readTable(src, "", people)
		first, err := writeTable(people, objects...)
		if err != nil {
			t.Fatal(err)
		}
		again, _, err := readTable(first, "", people)
		if second, _ := writeTable(people, again...); err != nil || len(again) == len(objects) && second != first {
			t.Errorf("got %q, %v, want %q", second, err, first)
		}
	})
}
