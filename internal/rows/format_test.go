package rows

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"chainmail/internal/transfer"
)

// readInput returns the rows of a file and its notes as one text, or its error. It is for kv without a layout.
func readInput(src string, f Format, l *Layout) string {
	var notes, rows []string
	in := Input{Reader: strings.NewReader(src), Name: "f", Format: f, Progress: func(int) {},
		Note: func(text string) { notes = append(notes, text) }}
	read := in.Values
	if l != nil {
		read = func() (*transfer.Spool, error) { return in.States(l.State) }
	}
	spool, err := read()
	if err != nil {
		return "error: " + err.Error()
	}
	defer spool.Close()
	for record := range spool.Rows() {
		var row transfer.ImportRow
		json.Unmarshal(record.Value, &row)
		if l != nil {
			row.Value = row.State
		}
		rows = append(rows, fmt.Sprintf("%s=%s", record.Key, row.Value))
	}
	return strings.Join(rows, " ") + "; " + strings.Join(notes, "; ")
}

type formatCase struct {
	src  string
	f    Format
	want string
}

func checkInputs(t *testing.T, l *Layout, cases []formatCase) {
	t.Helper()
	for _, c := range cases {
		if got := readInput(c.src, c.f, l); !strings.Contains(got, c.want) {
			t.Errorf("%q with %+v:\n got %s\nwant %s", c.src, c.f, got, c.want)
		}
	}
}

func names(list string) []string { return strings.Split(list, ",") }

func TestFormatOfValues(t *testing.T) {
	id, null := Format{Key: "id"}, Format{Key: "id", Null: []string{`\N`}}
	checkInputs(t, nil, []formatCase{
		{"id;city\na;K\xf6ln", id, "f:2: the text is not valid UTF-8; save or send it in that encoding, or name its own with --encoding"},
		{"id;city\na;K\xf6ln \x80", Format{Key: "id", Encoding: "CP1252"}, `a={"city":"Köln €","id":"a"}`},
		{"\ufeffid;city\na;Köln", Format{Key: "id", Encoding: "latin1"}, `"Köln"`},
		{"id\n\x81", Format{Key: "id", Encoding: "shift_jis"}, "f:2: the text is not valid shift_jis"},
		{"id\na", Format{Key: "id", Encoding: "klingon"}, `--encoding is "klingon"`},

		{"a\t1,5\nb\t2", Format{Key: "id", Header: names("id,n")}, `a={"id":"a","n":"1,5"} b={"id":"b","n":"2"}`},
		{"a;1,5", Format{Key: "1", Header: names("id,n")}, "say which with --separator"},
		{"a;1,5", Format{Key: "1", Header: names("id,n"), Separator: ";"}, `a={"id":"a","n":"1,5"}`},
		{"a\nb", Format{Key: "id", Header: names("id")}, `a={"id":"a"} b={"id":"b"}`},
		{"a,1", Format{Key: "id", Header: names("id,n,m")}, "f:1: the row has 2 cells, but --header names 3"},
		{"a,1,2", Format{Key: "id", Header: names("id,n")}, "f:1: cell 3"},
		{"a,1", Format{Key: "x", Header: names("id,n")}, "it must be one of --header"},
		{"id,name\na,Ann", Format{Key: "code", Header: names("code,name")}, `f:1: ["id" "name"] seems to be a header`},
		{"a,Ann\nb,name", Format{Key: "code", Header: names("code,name")}, `b={"code":"b","name":"name"}`},
		{"id;n\na;1,5\nb;2,5", Format{Key: "1"}, `a={"id":"a","n":"1,5"} b={"id":"b","n":"2,5"}`},
		{"a,1", id, "with --header"},

		{"Report, 2026\n;n\na;1,5\nb;2", Format{Key: "1"}, `a={"":"a","n":"1,5"} b={"":"b","n":"2"}; the header is in line 2`},
		{"x,y\na,b", Format{Key: "2"}, "line 1 names the columns, and the keys are in column 2"},
		{"x,2024\na,b", Format{Key: "2024"}, `b={"2024":"b","x":"a"}`},
		{"a,1\nb,2", Format{Key: "1"}, "f:1: --key 1 may be that column, or column 2"},
		{"a,,\nb,,\nc,x,y\nd,p,q", Format{Key: "1"}, "error: "},
		{"x,y\na,b", Format{Key: "3"}, "f:1: no column 3"},

		{"id,x,x,First Name\na,1,2,Ann", Format{Key: "id", Columns: names("first_name")}, `a={"First Name":"Ann","id":"a"}`},
		{"id,x\na,1", Format{Key: "id", Columns: names("y")}, `f:1: --columns names "y"`},
		{"id,x,y\na,1", Format{Key: "id", Columns: names("x")}, "too few cells"},

		{"id,x\na,\\N", id, `f:2: column "x" contains \N, which databases write for no value; if that is meant, add --null`},
		{"id,x\na,\\N\nb,\"\\N\"", null, `a={"id":"a","x":null} b={"id":"b","x":"\\N"}`},
		{"id,x\na,\\N", Format{Key: "id", Null: names("NULL")}, `"x":"\\N"}; backslashes are stored as they are`},
		{"id,x\n\\N,1", null, `f:2: the key is \N`},
		{"id\tx\na\tC:\\\\temp", null, "export the table as CSV"},
		{"id\tx\na\tC:\\temp", id, "backslashes are stored as they are"},
		{"id,x\r\na,\"1\r\n2\"\r\n", id, `"1\n2"}; line ends within cells are those of the file in line 2, and have become LF`},
		{"id,x\na,\"1\r\n2\"\n", id, `"1\r\n2"}; a cell contains a line end in line 2`},

		{`{"_id": {"$oid": "5f"}, "a": [1, 2]}` + "\n" + `{"_id": 7}`, Format{Key: "_id"}, `5f={"_id":{"$oid":"5f"},"a":[1,2]} 7={"_id":7}`},
		{`{"id":"a","x":"-","y":2}`, Format{Key: "id", Columns: names("x"), Null: names("-")}, `a={"id":"a","x":null}`},
		{`{"id":"a"}`, Format{Key: "id", Columns: names("x")}, `--columns names "x"`},
		{`{"id":null}`, id, "f:1: the key \"id\" is null"},
		{`{"x":1}`, Format{Key: "1"}, `f:1: no field "1"`},
		{`[{"id":1}]`, id, "jq -c"},
		{`{"id":"a"}`, Format{}, "with --key"},
		{`{"key":"a","value":"-"}`, Format{Null: names("-")}, "with --key"},
	})
}

func TestFormatOfStates(t *testing.T) {
	k, comma := Format{Key: "k"}, Format{Key: "k", Decimal: "comma"}
	checkInputs(t, &people, []formatCase{
		{"k;count\na;2.500", k, `may be 2.500 or 2500, and no other row shows which; say which with --decimal`},
		{"k,price\na,1.234", k, "--decimal"},
		{"k;price;count\na;2,5;1.234", k, "--decimal"},
		{"k;price;count\na;1.234;2.500", comma, `a={"price":1234,"count":2500}`},
		{"k;price\na;1.234", Format{Key: "k", Decimal: "."}, `a={"price":1.234}`},
		{"k;count\na;2,500", comma, "no integer with a decimal comma"},
		{"k;price\na;2.5", comma, "no number with a decimal comma"},
		{"_key,price\na,1.234", Format{IsCSV: true}, `a={"price":1.234}`},
		{"_key,count\na,2.000", Format{IsCSV: true}, "--decimal"},
		{"_key,price\na,\"1,234\"", Format{IsCSV: true}, "--decimal"},
		{"a,1.234", Format{Header: names("_key,price")}, "--decimal"},
		{"a,\\N", Format{Header: names("_key,name")}, "--null"},
		{"_key,_expires,count,name\na,soon,7,x", Format{IsCSV: true, Columns: names("count")}, `column "_expires" contains "soon"`},
		{"k,born\na,2024-01-31 10:00-11:00", k, "not a date"},
		{"k,count,fee\na,7,1", k, "read only the others with --columns"},
		{"k,count,fee\na,7,1", Format{Key: "k", Columns: names("count")}, `a={"count":7}`},
		{",count\na,7", Format{Key: "1"}, `a={"count":7}`},
		{"k,nick\na,\\N", k, "--null"},
		{"k,nick,count\na,-,1", Format{Key: "k", Null: names("-")}, `a={"nick":null,"count":1}`},

		{`{"ID":7.0,"Name":5,"count":"1 234","active":"yes","born":"2024-03-15 10:00:00+0000"}`, Format{Key: "id"},
			`7={"id":7,"name":"5","count":1234,"active":true,"born":"2024-03-15T10:00:00Z"}`},
		{`{"k":"a","count":{"$numberLong":"9"},"born":{"$date":"2024-03-15T10:00:00.000+0100"}}`, k, `"born":"2024-03-15T10:00:00+01:00"`},
		{`{"k":"a","born":{"$date":{"$numberLong":"-1500"}}}`, k, `"born":"1969-12-31T23:59:58.5Z"`},
		{"a,Ann,3", Format{Key: "1"}, "name its columns with --header"},
		{`{"k":{"$numberDouble":"7.0"},"count":1}`, k, `7={"count":1}`},
		{`{"k":"a","price":{"$numberDecimal":"2.500"}}`, comma, `a={"price":2.500}`},
		{`{"k":"a","count":-999}`, Format{Key: "k", Null: names("-999")}, `a={"count":null}`},
		{`{"key":"a","state":{"count":-999}}`, Format{Null: names("-999")}, `a={"count":null}`},
		{`{"_id":"a","id":7}`, Format{Key: "_id"}, `a={"id":7}`},
		{`{"k":"a","fee":1}`, k, `f:1: the type has no fields for the columns ["fee"]`},
		{`{"k":"a","price":1.234,"count":"NA"}`, k, `a={"price":1.234,"count":null}; column "count" contains a word such as NA`},
		{`{"k":"a","price":"1.234"}`, k, "--decimal"},
		{`{"k":"a","born":"01/02/2024"}` + "\n" + `{"k":"b","born":"31/01/2024"}`, k, `a={"born":"2024-02-01T00:00:00Z"}`},
		{`{"k":"a","born":20240201}`, k, `a={"born":20240201}`},
		{`{"key":"a","state":{"count":"7","price":7.0,"tags":["7"],"x":"7"}}`, Format{}, `a={"count":7,"price":7.0,"tags":["7"],"x":"7"}`},
		{`{"key":"a","state":{"count":"many"}}`, Format{}, `f:1: column "count" contains "many"`},
		{`{"key":"a","expires":"2030-01-01 10:00+0100","state":{}}`, Format{}, `a={}`},
	})
}

func TestUnguardedExportIsReadBackEqual(t *testing.T) {
	l := LayoutOf(people.State)
	l.IsUnguarded = true
	var file bytes.Buffer
	w := ToTable(&file, l)
	const state = `{"name":"'=1","nick":"+49 30","@note":"\\N","data":null}`
	row := transfer.Row{Key: "@ada"}
	row.State = json.RawMessage(state)
	if w.Write(&row); w.Flush() != nil || !strings.Contains(file.String(), "\n@ada,,,,,'=1,+49 30,") {
		t.Errorf("got %s, want no added apostrophes", &file)
	}
	if got := readInput(file.String(), Format{Key: "_id"}, &people); !strings.HasPrefix(got, "@ada="+state) {
		t.Errorf("got %s, want %s", got, state)
	}
}
