package main

import (
	"maps"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// TestMain lets the test binary also be the processes of the parts.
func TestMain(m *testing.M) {
	helpers["compute"] = func(arguments) error {
		for i := uint64(1); i != 0; i++ {
		}
		return nil
	}
	if len(os.Args) > 2 && os.Args[1] == "part" {
		exit(runPart(os.Args[2], os.Args[3:]))
	}
	warmUp, window, reclaimWait = 10*time.Millisecond, 100*time.Millisecond, 0
	quietTime = time.Second
	os.Exit(m.Run())
}

// small are parts with little to do. Each stands for the part of the same name.
var small = []string{"cluster 4 m2", "client 4", "durable 4 DIR", "floor 4", "raft 4",
	"cold 1000 DIR", "readers 8 DIR", "overload 4 DIR put", "retention 40 DIR",
	"memory 1000 DIR", "fill 1000 DIR 6", "replace 1000 DIR", "restart 1000 DIR", "distant 1000 DIR 30ms",
	"change 1000 DIR grow,shrink,replace 100 shipped", "change 1000 DIR shrink overload", "change 1000 DIR replace third",
	"snapshot 1000 DIR", "restore 1000 DIR", "store-floor 1000 DIR move", "large 1000 DIR",
	"reminders 1000 DIR", "expiry 1000 DIR", "messages 4 DIR", "idempotent 4 DIR", "workflow 4 DIR",
	"sleepers 1000 DIR", "watch 4 DIR", "topic 4 DIR", "log 2000 DIR", "find 1000 DIR", "size 4",
	"append 4 DIR", "long-log 4 DIR", "stream 4 DIR many", "stream 1 DIR delay", "followers 30 DIR",
	"transfer 5000 DIR customer", "waits small", "balance 4 DIR"}

func TestParts(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	measured := map[string]values{}
	all := slices.Clone(small)
	for _, o := range operations {
		all = append(all, "outside "+o.name+" DIR")
	}
	quarters := testenv.Sample(t, []int{0, 1, 2, 3}) // all parts together take minutes
	var names []string
	for _, part := range all {
		name, rest, _ := strings.Cut(part, " ")
		names = slices.Compact(append(names, name)) // the parts of one name run together, because a row may need any
		if !slices.Contains(quarters, len(names)%4) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Setenv(memoryVariable, "") // a part may set it, since it normally has a process of its own
			a := strings.Fields(strings.Replace(rest, "DIR", t.TempDir(), 1))
			run := parts[name]
			if name == "size" || name == "waits" { // these end their processes
				run = func(arguments) (values, error) { return measurePart(t.Context(), part, options{}) }
			}
			v, err := run(a)
			if err != nil {
				t.Fatal(err)
			}
			maps.Copy(v, measured[name])
			measured[name] = v
		})
	}
	for _, r := range rows {
		for _, s := range []source{r.ours, r.theirs} {
			name, _, _ := strings.Cut(s.part, " ")
			v, ok := measured[name]
			_, hasValue := v[s.value]
			mayBeZero := hasValue && strings.HasSuffix(s.value, "/slow")
			isSlow := name == "rebalance" || slices.Contains(peers, name) // these take minutes
			if ok && v[s.value] <= 0 && !mayBeZero {
				t.Errorf("row %s: part %s has no %q: %v", r.name, name, s.value, v)
			} else if !slices.Contains(names, name) && name != "" && !isSlow && r.turn == nil { // see TestStoreServesEachTurn
				t.Errorf("row %s: no test of part %q", r.name, name)
			}
		}
	}
}

func TestStoreServesEachTurn(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const part = "store 1000 DIR"
	chosen := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.turn == nil })
	for i := range chosen {
		chosen[i].ours.part = part
	}
	results, err := measureTurns(t.Context(), chosen, []string{part}, options{dir: t.TempDir(), rounds: 1})
	if err != nil || len(results) != len(chosen) {
		t.Fatalf("got %d results and the error %v, want %d", len(results), err, len(chosen))
	}
	for _, r := range results {
		if r.Ours <= 0 && runtime.GOOS == "linux" {
			t.Errorf("row %s has the value %v, want a positive one", r.Name, r.Ours)
		}
	}
}

func TestChoose(t *testing.T) {
	rows := []row{{name: "a/1", main: true}, {name: "a/1/x"}, {name: "a/10", main: true}, {name: "b", slow: "minutes"}}
	for _, c := range []struct{ names, want string }{
		{"", "a/1 a/10"}, {"--full", "a/1 a/1/x a/10 b"}, {"--full a", "error"},
		{"a/1", "a/1 a/1/x"}, {"b a", "a/1 a/1/x a/10 b"}, {"a/", "a/1 a/1/x a/10"}, {"c", "error"}, {"a/1 b/", "a/1 a/1/x b"},
	} {
		names, full := strings.CutPrefix(c.names, "--full")
		chosen, err := choose(rows, strings.Fields(names), full)
		got := "error"
		if err == nil {
			var names []string
			for _, r := range chosen {
				names = append(names, r.name)
			}
			got = strings.Join(names, " ")
		}
		if got != c.want {
			t.Errorf("%q chooses %s, not %s", c.names, got, c.want)
		}
	}
}

func TestResult(t *testing.T) {
	rounds := []map[string]values{{"p": {"v": 10}, "q": {"v": 20}}, {"p": {"v": 30}, "q": {"v": 10}}, {"p": {"v": 20}, "q": {"v": 30}}}
	more := row{ours: source{"p", "v"}, theirs: source{"q", "v"}}
	if got := more.result(rounds); got.Ours != 20 || got.Theirs != 20 || got.Ratio != 20.0/30 || got.Rounds != 3 {
		t.Errorf("%+v", got)
	}
	less := row{ours: source{"p", "v"}, wanted: 5, less: true}
	if got := less.result(rounds); got.Ours != 20 || got.Theirs != 5 || got.Ratio != 0.25 {
		t.Errorf("%+v", got)
	}
	none := row{ours: source{"p", "none"}, theirs: source{"q", "v"}, less: true}
	if got := none.result(rounds); got.Ours != 0 || got.Ratio != 9999 {
		t.Errorf("got %+v, want a finite ratio", got)
	}
	worst := row{ours: source{"p", "v"}, theirs: source{"q", "v"}, worst: true}
	if got := worst.result(rounds); got.Ours != 10 || got.Theirs != 20 || got.Ratio != 0.5 {
		t.Errorf("got %+v, want the first round", got)
	}
}

func TestARunReplacesAllResults(t *testing.T) {
	old := formatResults([]result{{Name: "write/256"}, {Name: "durable/256"}}, "yesterday")
	new := formatResults([]result{{Name: "write/256", Ours: 12345.6,
		Unit: "writes/s", Beside: "x", Theirs: 2, Ratio: 0.123, Target: 1, Rounds: 5}}, "today")
	got := results.ReplaceAllLiteralString("# Before\n\n"+old+"\nAfter | this.\n", new)
	want := "# Before\n\nMeasured on today.\n\n| row | what | Chainmail | compared with | ratio | rounds |\n|---|---|---|---|---|---|\n" +
		"| `write/256` | replicated writes in memory, 256 in flight | 12346 writes/s | x: 2.00 | 0.12 | 5 |\n\nAfter | this.\n"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// No published row is left out of the page, however bad its result is.
func TestPageHasThePublishedRows(t *testing.T) {
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	chosen, err := pageRows()
	if err != nil {
		t.Fatal(err)
	}
	var got, want []string
	for _, line := range regexp.MustCompile("(?m)^\\| `(.+?)`").FindAllStringSubmatch(results.FindString(string(text)), -1) {
		got = append(got, line[1])
	}
	for _, r := range chosen {
		want = append(want, r.name)
		if r.theirs.part == "" {
			t.Errorf("the published row %s compares with a constant, want a number from the same run", r.name)
		}
	}
	if !slices.Equal(want, published) {
		t.Errorf("--write measures the rows %v, want %v", want, published)
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s has the rows %v, want %v; run go run . --write", page, got, want)
	}
}

// TestBusy shows that the program refuses to run beside a process that computes.
func TestBusy(t *testing.T) {
	testenv.SkipIfShort(t)
	if _, err := machineProcessorTime(); err != nil {
		t.Skip(err)
	}
	c, err := startChild("compute")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { c.cmd.Process.Kill(); c.cmd.Wait() }()
	if err := refuseIfBusy(); err == nil || !strings.Contains(err.Error(), "other processes use") {
		t.Errorf("error: %v", err)
	}
}

func TestChartShowsThePage(t *testing.T) {
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(chartFile)
	if want := drawChart(string(text)); err != nil || string(got) != string(want) {
		t.Errorf("%s does not show the numbers of %s (%v); run go run . --write", chartFile, page, err)
	}
}

func TestChartHasABarForEachOfItsRows(t *testing.T) {
	chosen, err := pageRows()
	if err != nil {
		t.Fatal(err)
	}
	var all []result
	for _, r := range chosen {
		all = append(all, result{Name: r.name, Beside: r.beside, Ratio: 2})
	}
	text := formatResults(all, "today")
	if bars := strings.Count(string(drawChart(text)), `<rect x=`); bars != len(chartRows) {
		t.Errorf("got %d bars, want %d", bars, len(chartRows))
	}
}

func TestCommandsOfTheReadmeAreValid(t *testing.T) {
	text, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	commands := regexp.MustCompile("go run \\.([^`#\n]*)").FindAllStringSubmatch(string(text), -1)
	if len(commands) == 0 {
		t.Fatal("README.md has no commands")
	}
	for _, c := range commands {
		args := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(c[1], -1)
		if _, err := parseOptions(args); err != nil {
			t.Errorf("%s: %v", c[0], err)
		}
	}
}
