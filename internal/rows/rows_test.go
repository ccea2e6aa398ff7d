package rows

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"chainmail/cmd/cluster/demo/navaids"
	"chainmail/internal/transfer"
)

// readCSV returns the rows of a file with the key column id and its notes, or its error.
func readCSV(r io.Reader) (result, notes string) {
	all, said, err := Read(r, "f", "id")
	if err != nil {
		return err.Error(), ""
	}
	for _, row := range all {
		result += fmt.Sprintf("%s=%s ", row.Key, row.Value)
	}
	return result, strings.Join(said, "\n")
}

func TestCSVAsPeopleSaveIt(t *testing.T) {
	const want = `007={"area":"2,5","id":"007"} Köln={"area":"","id":"Köln"} `
	const rows = "007,\"2,5\"\nKöln,\n"
	for src, note := range map[string]string{
		"id,area\n" + rows:                                "",
		"\ufeffid,area\r\n007,\"2,5\"\r\r\nKöln,":         "",
		"id,area\r007,\"2,5\"\rKöln,\r":                   "",
		"id;area\n007;2,5\nKöln;\n":                       "",
		"area\tid\n2,5\t007\n\t\"Köln\"\n":                "",
		"id|area\n007|2,5\nKöln|\n":                       "",
		"\"id\";\"area\"\n\"007\";\"2,5\"\n\"Köln\";\"\"": "",
		"id,area\n,\n007,\"2,5\"\n  \n\nKöln,\n,,,\n":     "",
		"id,area,,\n007,\"2,5\",,\nKöln,,,\n":             "",
		"id,area\n007,\"2,5\",\nKöln,,\n":                 "",
		"id,area,\n" + rows:                               "",
		",id,,area\n,007,,\"2,5\"\n,Köln,,\n":             "",
		"id , area\n007 , \"2,5\" \n\u00a0Köln, \n":       "spaces around cells are removed in line 2 and 1 more",
		"ID,Area\n" + rows:                                `to keep them, name the key "ID"`,
		"sep=;\nid;area\n007;2,5\nKöln;\n":                "the header is in line 2",
		"Cities,\n,\nid,area\n" + rows:                    "the header is in line 3",
		"\"Big\" cities\nid,area\n" + rows:                "the header is in line 2",
		"ID\nid;area\n007;2,5\nKöln;\n":                   "the header is in line 2",
		"id,area\n007,\"2,5\"\n\ufeffid,area\nKöln,\n":    "a repeat of the header is skipped in line 3",
	} {
		got, notes := readCSV(strings.NewReader(src))
		if got != want || !strings.Contains(notes, note) || note == "" && notes != "" {
			t.Errorf("%q: got %s with the notes %q, want the clean rows and %q", src, got, notes, note)
		}
	}
}

func TestCSVNotesRowOfSums(t *testing.T) {
	got, notes := readCSV(strings.NewReader("id,n\na,1\nb,2\nTotal,3\n,\n"))
	if want := `line 4 is read as a row with the key "Total"`; !strings.Contains(got, "Total=") || !strings.Contains(notes, want) {
		t.Errorf("got %s with the notes %q, want the row and %q", got, notes, want)
	}
}

func TestCSVNotesRoundedKeys(t *testing.T) {
	_, notes := readCSV(strings.NewReader("id;n\n1e5;1\n1,23457E+11;2\n4E+015;3\n"))
	if want := "the key in line 3 and 1 more looks like a number"; !strings.Contains(notes, want) {
		t.Errorf("got the notes %q, want %q", notes, want)
	}
}

func TestLinesShowWhereFieldsBelong(t *testing.T) {
	_, err := transfer.NewSpool(fromLines(strings.NewReader(`{"id":7,"name":"a"}`), newSpeller("f", Format{}, nil)), "f", func(int) {})
	if want := `f:1: unknown field "id"; write {"key": "NAME", "state"`; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestCSVKeepsOrRefuses(t *testing.T) {
	for src, want := range map[string]string{
		"id,b\n\" 1\",\"x\r\ny\rz \"\"\"\n": ` 1={"b":"x\r\ny\rz \"","id":" 1"}`,
		"id,b\r\n1,\"x\r\ny\rz\"":           `1={"b":"x\ny\rz","id":"1"}`,
		"id,b\r1,\"x\ry\"\r":                `1={"b":"x\ny","id":"1"}`,
		"id\tb\n1\t5\" disk\n":              `1={"b":"5\" disk","id":"1"}`,
		",id\n0,a\n":                        `a={"":"0","id":"a"}`,
		"id,\"a\nb\"\n1,2\n":                `1={"a\nb":"2","id":"1"}`,
		"id,a;b;c\n1,2;3;4\n":               `1={"a;b;c":"2;3;4","id":"1"}`,
		",id\n0,a\n1,id\n":                  `id={"":"1","id":"id"}`,
		"ID,id\n1,2\n":                      `2={"ID":"1","id":"2"}`,
		"id\nid\n":                          `id={"id":"id"}`,
		"id,b\n1,2\n1,2\n":                  `1={"b":"2","id":"1"}`,
		"\xff\xfei\x00d\x00\n\x00\xe4\x00":  `ä={"id":"ä"}`,

		"id,b\n1,2\n2,\xff\n":                  "f:3: the text is not valid UTF-8",
		"id,b\xff\n1,2\n":                      "f:1: the text is not valid UTF-8",
		"i\x00d\x00\n\x00":                     "f:1: the file is binary, or UTF-16",
		"":                                     "f has no header",
		"a;b\n1;2\n":                           `f:1: no column "id" in ["a" "b"]`,
		"id:b\n":                               "the separator must be",
		`{"key":1}`:                            "leave out the flags of CSV",
		"a,b\n1,id\n2,x\n":                     `f:1: no column "id" in ["a" "b"]; line 2 has one`,
		"id,b,b\n1,2,3\n":                      `f:1: column "b" occurs twice`,
		"ID,Id\n1,2\n":                         `f:1: column "id" occurs twice`,
		"id,b\n\"x\ny\",2\n1\n":                "f:4: the row has too few cells",
		"id,b,\n1,2,5\n":                       `f:2: cell 3 contains "5", but the header has no name for it`,
		"id,b,c\n1,2,\n2,2,5,\n":               "f:3: the row has 4 cells, and line 2 has 3",
		"id,b\n1,2\n1,\"3\n2,4\n":              "f:3: a quote is not closed",
		"id,b\n1,\"a\n2,\"b\"\n":               "f:2: cell 2 has text after its closing quote in line 3",
		"id,b\n1,2\n3,4\n1 ,5\n":               `f:4: key "1" is already in line 2`,
		"id\n" + strings.Repeat(",", maxCells): "f:2: the row has more than 262144 cells",
		"id,b\n,2\n":                           "f:2: the key is empty",
		"id,b\n" + strings.Repeat("k", 1025) + ",2\n":  "f:2: the key is 1025 bytes",
		"id,b\nk," + strings.Repeat("v", 1<<20) + "\n": "f:2: the row is",
	} {
		if got, _ := readCSV(strings.NewReader(src)); !strings.Contains(got, want) {
			t.Errorf("%.40q: got %.200s, want %s", src, got, want)
		}
	}
}

// readExport returns the rows of an export file, or its error.
func readExport(r io.Reader) (result string) {
	spool, err := transfer.NewSpool(FromExport(r, "f"), "f", func(int) {})
	if err != nil {
		return err.Error()
	}
	defer spool.Close()
	for row := range spool.Rows() {
		var sent transfer.ImportRow
		if err := json.Unmarshal(row.Value, &sent); err != nil {
			return err.Error()
		}
		result += fmt.Sprintf("%d:%s=%s ", row.Line, sent.Name(), sent.Value)
	}
	return result
}

func TestExportFiles(t *testing.T) {
	const a, b = `{"key":"a","value":"1"}`, `{"key":"b","value":"2"}`
	for src, want := range map[string]string{
		"\ufeff" + a + "\r\n \r\n\ufeff" + b:              "1:a=1 3:b=2 ",
		a + "\r" + a + " " + b + "\r":                     "1:a=1 2:a=1 2:b=2 ",
		"{\n \"key\": \"a\",\n \"value\": \"1\"\n}\n" + b: "1:a=1 5:b=2 ",
		`{"key":"\ud83d\ude00","value":"\\ud800"}`:        `1:😀=\ud800 `,
		a + "\n\n" + `{"key":"a","value":"2"}`:            `f:3: key "a" is already in line 1`,
		a + "\n{\"key\":\"B\xe4r\",\"value\":\"\"}":       "f:2: the text is not valid UTF-8",
		a + "\n" + `{"key":"\ud83d","value":""}`:          "f:2: a string contains half of a surrogate pair",
		a + "\n\n" + `{"key":"b","value":"2","ttl":"1h"}`: `f:3: unknown field "ttl"`,
		`{"key":"b","value":"","expires":"2030-01-01"}`:   `f:1: "2030-01-01" is not a time such as "2024-12-31T23:59:00Z"`,
		a + "\n" + `{"key":"b","val`:                      "f:2: the file ends within this object",
		`{"key":"b",` + "\n" + a:                          "f:1: in the object up to line 2: invalid character",
		`{"key":"b","value":2}`:                           `f:1: a number does not fit`,
		`{"key":"b"}`:                                     `f:1: either "value" or "value_base64"`,
		"[\n" + a + "\n]":                                 "f:1: each line must contain one JSON object, but this is an array",
		a + ",\n" + b:                                     "f:1: each line must contain one JSON object, but this one has a comma",
		a + "\nnull":                                      "f:2: each line must contain one JSON object",
		"_key,_expires\n":                                 "--csv",
		"id,b\n":                                          "--key",
	} {
		if got := readExport(strings.NewReader(src)); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", src, got, want)
		}
	}
}

// endless repeats a text, in whole copies.
type endless string

func (e endless) Read(p []byte) (int, error) {
	return copy(p, strings.Repeat(string(e), max(len(p)/len(e), 1))), nil
}

func TestReadingStopsAtTheLimit(t *testing.T) {
	for _, x := range [][3]string{
		{"id,b\n1,", "x", "f:2: the line exceeds 2097152 bytes"},
		{"id,b\n1,\"2\n", "3,4444444444444444\n", "f:2: a quote is not closed within"},
		{`{"key":"`, "x", "f:1: the line exceeds 8388608 bytes"},
		{`{"key":[`, `"` + strings.Repeat("x", 100) + "\",\n", "it exceeds 8388608 bytes"},
	} {
		in, got := io.MultiReader(strings.NewReader(x[0]), endless(x[1])), ""
		if x[0][0] == '{' {
			got = readExport(in)
		} else {
			got, _ = readCSV(in)
		}
		if !strings.Contains(got, x[2]) {
			t.Errorf("%q: got %.200s, want %s", x[0], got, x[2])
		}
	}
}

func TestNavaids(t *testing.T) {
	list, notes, err := Read(bytes.NewReader(navaids.CSV), "navaids.csv", "id")
	if err != nil || len(list) != 11008 || len(notes) > 0 {
		t.Errorf("%d rows, %q, %v", len(list), notes, err)
	}
}

// What encoding/csv writes, with any separator, is read back equal.
func FuzzRecords(f *testing.F) {
	f.Add("a\"b", " c\n,;\t|", uint8(2))
	f.Fuzz(func(t *testing.T, a, b string, n uint8) {
		want := []string{"k", a + "x", b + "y"}
		if strings.Contains(a+b, "\r") || strings.ToValidUTF8(a, "")+strings.ToValidUTF8(b, "") != a+b {
			t.Skip()
		}
		var file bytes.Buffer
		separator := separators[int(n)%len(separators)]
		w := csv.NewWriter(&file)
		w.Comma = rune(separator[0])
		w.WriteAll([][]string{want})
		in := newRecords(&file, "f", separator, maxKVRecordBytes)
		if got, err := in.next(); !slices.Equal(got, want) {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	})
}

func FuzzRead(f *testing.F) {
	f.Add([]byte("id,b\n1,\"x\n\"\n"))
	f.Fuzz(func(t *testing.T, src []byte) {
		readExport(bytes.NewReader(src))
		values := map[string][]byte{}
		list, _, _ := Read(bytes.NewReader(src), "f", "id")
		for _, r := range list {
			old, isSeen := values[r.Key]
			if r.Key == "" || isSeen && !bytes.Equal(old, r.Value) || !bytes.HasPrefix(r.Value, []byte("{")) {
				t.Errorf("%+v", r)
			}
			values[r.Key] = r.Value
		}
	})
}
