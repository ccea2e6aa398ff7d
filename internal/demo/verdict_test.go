package demo

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"chainmail/internal/demo/load"
)

func TestVerdict(t *testing.T) {
	good := Verdict{Report: load.Report{Acknowledged: 10, Verified: 5}, Imported: 5}
	for want, edit := range map[string]func(*Verdict){
		"":                             func(*Verdict) {},
		"2 writes are lost":            func(v *Verdict) { v.Lost = 2 },
		"7 requests were not answered": func(v *Verdict) { v.Unanswered = 7 },

		"1 read was wrong, 1 row was not read back unchanged": func(v *Verdict) { v.WrongReads, v.Verified = 1, 4 },

		"1 workflow has a wrong outcome": func(v *Verdict) { v.Transfers = Transfers{Started: 2, Compensated: 1} },
		"2 balances are wrong":           func(v *Verdict) { v.Transfers.WrongBalances = 2 },
		"no write was acknowledged":      func(v *Verdict) { v.Acknowledged = 0 },
	} {
		v := good
		edit(&v)
		v.judge(5)
		if v.Why() != want || v.Verdict == "pass" != (want == "") {
			t.Errorf("a run with %q is judged %s: %s", want, v.Verdict, v.Why())
		}
	}
}

func TestReadmeShowsTheLinesOfTheVerdict(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	var table strings.Builder
	new(Verdict).Table(&table)
	summary, _, _ := strings.Cut(table.String(), "\n\n")
	block := "```text\n"
	for line := range strings.Lines(summary) {
		label, _, _ := strings.Cut(line, "\t")
		block += label + "  +.+\n"
	}
	if !regexp.MustCompile(block + "```").Match(readme) {
		t.Errorf("README.md does not show the lines that make demo prints:\n%s", summary)
	}
}

func TestTableShowsStepsAndTheQuietLatency(t *testing.T) {
	v := Verdict{Quiet: load.Pauses{P99: 7}, Events: []Event{
		{Kind: "replace", Steps: []string{"-a -b", "+c"}, Waited: load.Pauses{P99: 9}},
		{Kind: "swap", Steps: []string{"+e -d"}},
	}}
	var table strings.Builder
	v.Table(&table)
	for _, want := range []string{"\t7 ms\t9 ms\t", "-a -b, then +c\n", "+e -d at once (e inherits the tokens of d)\n"} {
		if !strings.Contains(table.String(), want) {
			t.Errorf("got\n%swant %q in it", &table, want)
		}
	}
}
