package examples

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/server/httpapi"
)

// openConsole opens the console in a browser. The test fakes the API: answers has a function for
// each path, which returns JSON.
func openConsole(t *testing.T, answers map[string]func() string) *browser {
	t.Helper()
	testenv.SkipUnlessNightly(t)
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	read := func(*http.Request) httpapi.Right { return httpapi.Read }
	h := httpapi.New(n, httpapi.Options{Allow: read})
	t.Cleanup(func() { h.Close() })
	mux := http.NewServeMux()
	mux.Handle("/ui/", h)
	answers["/v1/allowed"] = func() string { return `{"change_members": true}` }
	answers["/v1/placement"] = func() string { return `{"revision": 1}` }
	for path, f := range answers {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, f()) })
	}
	s := httptest.NewServer(mux)
	t.Cleanup(s.Close)
	b := openPage(t, s.URL+"/ui/")
	b.shows("members", "standby")
	return b
}

// overview returns the overview of a cluster with one standby, and the given change.
func overview(change string) string {
	return fmt.Sprintf(`{"health": {}, "right": "operate", "status": {"cluster_id": "x", "ring": []},
		"ownership": {"members": [], "owners": []}, "usage": {"members": []}, "hot": [], "late": [], "events": [],
		"members": [{"id": "d", "state": "standby", "reachable": true, "copies": 0}],
		"at": "2027-01-01T00:00:20Z", "workflows": [], "load": [], "change": %s}`, change)
}

func TestConsoleShowsStateAndCause(t *testing.T) {
	away := strings.Replace(overview("null"), `"reachable": true`, `"cause": "down", "store_missing": true`, 1)
	b := openConsole(t, map[string]func() string{"/v1/overview": func() string { return away }})
	b.shows("members", "store is missing")
	if got, want := b.text("members"), "standby (down)"; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestConsoleShowsTheLastBackup(t *testing.T) {
	const last = `"backup": {"to": "/mnt/<b>", "last": "2027-01-01T12:00:00Z", "age_ns": 42e10, "bytes": 3e9}, `
	for backup, wants := range map[string][]string{
		last:                             {"Last backup: 7 min ago", "2027", "3GB, in /mnt/<b>"},
		`"backup": {"to": "/mnt/<b>"}, `: {"There is no backup in /mnt/<b>"},
		"":                               {"No backups are scheduled"},
	} {
		t.Run(wants[0], func(t *testing.T) {
			answer := strings.Replace(overview("null"), `"ring"`, backup+`"ring"`, 1)
			b := openConsole(t, map[string]func() string{"/v1/overview": func() string { return answer }})
			for _, want := range wants {
				b.shows("backup", want)
			}
		})
	}
}

// A billion bytes are 1 GB, not 1BB.
func TestConsoleShowsGigabytes(t *testing.T) {
	b := openConsole(t, map[string]func() string{
		"/v1/overview": func() string { return overview("null") },
		"/v1/changes:plan": func() string {
			return `{"steps": [{"step": "+d"}], "checks": [], "estimate": {"keys": 7, "bytes": 2.5e9}}`
		},
	})
	b.choose("#edit")
	b.click("#plan input[value=d]")
	b.shows("plan", "About 7 copies move")
	if text := b.text("plan"); !strings.Contains(text, "2.5GB") {
		t.Errorf("the plan for 2.5 GB is %q", text)
	}
}

// Calls are measured only up to a limit. The console shows that they took longer.
func TestConsoleShowsSlowCalls(t *testing.T) {
	maximum := calls.Bounds[len(calls.Bounds)-1]
	load := fmt.Sprintf(`"load": [{"began": "2027-01-01T00:00:00Z", "per_second": 1, "failed": 0, "p50_ns": %d, "p99_ns": %[1]d}]`,
		maximum)
	b := openConsole(t, map[string]func() string{
		"/v1/overview": func() string { return strings.Replace(overview("null"), `"load": []`, load, 1) },
	})
	if text := b.text("latency"); !strings.Contains(text, "> 5 s") {
		t.Errorf("the latency is %q", text)
	}
	b.shows("rate", "20 s ago")
	b.await(`document.querySelector("#rate .main").getBBox().width == 1`) // the data fills the chart
}

// If another change begins while the console asks for confirmation, that change is not aborted.
func TestConsoleAbortsWhatItAskedAbout(t *testing.T) {
	var running atomic.Value
	running.Store(`{"id": "c-1", "chain": ["+d"]}`)
	aborted := make(chan string, 1)
	b := openConsole(t, map[string]func() string{
		"/v1/overview":          func() string { return overview(running.Load().(string)) },
		"/v1/changes/c-1:abort": func() string { aborted <- "c-1"; return "{}" },
		"/v1/changes/c-2:abort": func() string { aborted <- "c-2"; return "{}" },
	})
	b.choose("#abort")
	running.Store(`{"id": "c-2", "chain": ["+e"]}`)
	b.shows("change", "+e")
	b.choose("#sure button")
	select {
	case id := <-aborted:
		if id != "c-1" {
			t.Errorf("the console has asked about c-1 and aborted %s", id)
		}
	case <-time.After(waitTimeout):
		t.Error("the console has aborted nothing")
	}
}

// The dialog lists a member that starts while it is open, and does not undo what others have changed meanwhile.
func TestConsolePlansWithNewMembers(t *testing.T) {
	var answer atomic.Value
	answer.Store(overview("null"))
	b := openConsole(t, map[string]func() string{
		"/v1/overview":     func() string { return answer.Load().(string) },
		"/v1/changes:plan": func() string { return `{"steps": [{"step": "+d"}], "checks": []}` },
		"/v1/changes":      func() string { return `{"id": "c-1"}` },
	})
	b.choose("#edit")
	b.shows("plan", "start a member on it with retry_join")
	b.click("#plan input[value=d]")
	answer.Store(strings.Replace(overview("null"), `{"id": "d"`, `{"id": "a", "state": "active"}, {"id": "b", "state": "standby"}, {"id": "d"`, 1))
	b.click("#plan input[value=b]")
	b.element("#plan input[value=b]:checked")
	b.choose("#plan button:enabled:not([name])")
	b.receipt(`{"add":["b","d"],"remove":[]`)
}

// A member that freezes does not look healthy until the request times out.
func TestConsoleDoubtsASilentMember(t *testing.T) {
	healthy := strings.NewReplacer(`"health": {}`, `"health": {"level": "good", "text": "All 3 members are up"}`,
		`"cluster_id"`, `"member": "a", "cluster_id"`).Replace(overview("null"))
	var frozen gate
	b := openConsole(t, map[string]func() string{"/v1/overview": func() string { frozen.pass(); return healthy }})
	b.shows("health", "All 3 members are up")
	thaw := frozen.close(t)
	b.shows("health", "Member a is slow to answer")
	thaw()
	b.shows("health", "All 3 members are up")
}

// Red means trouble, so no ID gives a healthy member that color.
func TestConsoleShowsNoHealthyMemberInRed(t *testing.T) {
	var members []string
	for i := range 200 {
		members = append(members, fmt.Sprintf(`{"id": "m%d", "state": "active", "reachable": true, "copies": 0},`, i))
	}
	many := strings.Replace(overview("null"), `{"id": "d"`, strings.Join(members, "")+`{"id": "d"`, 1)
	b := openConsole(t, map[string]func() string{"/v1/overview": func() string { return many }})
	b.shows("members", "m199 up")
	var count int
	if b.run(`document.querySelectorAll("#members th button").length`, &count); count < len(members) {
		t.Fatalf("got %d members, want at least %d", count, len(members))
	}
	var red []string
	b.run(`[...document.querySelectorAll("#members th button")].filter(x => {
		const pen = document.createElement("canvas").getContext("2d");
		pen.fillStyle = getComputedStyle(x, "::before").backgroundColor;
		pen.fillRect(0, 0, 1, 1);
		const [r, g, b] = pen.getImageData(0, 0, 1, 1).data;
		return r > 1.25 * g && r > b;
	}).map(x => x.innerText)`, &red)
	if len(red) > 0 {
		t.Errorf("these healthy members are red: %q", red)
	}
}
