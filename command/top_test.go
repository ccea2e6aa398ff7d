package command

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/calls"
)

// large is an overview of many members, with keys and texts that are longer than a line.
func large() api.Overview {
	o := api.Overview{Health: api.Health{Level: "bad", Text: "m1 is down", Next: strings.Repeat("wait ", 50)}}
	o.Change = &api.ChangeProgress{ChangeProgress: admin.ChangeProgress{Change: membership.Change{ID: "c-9", Steps: 2},
		Waiting: []admin.Wait{{Member: "m2", Why: "it is down"}}}}
	for i := range 100 {
		m := api.MemberStatus{}
		m.ID, m.Reachable, m.Down = fmt.Sprint("m", i), true, i == 77
		o.Members = append(o.Members, m)
		o.Ownership.Members, o.Ownership.Owners = append(o.Ownership.Members, m.ID), append(o.Ownership.Owners, i)
	}
	for i := range 10 {
		o.Hot = append(o.Hot, admin.HotKey{Type: "kv", Key: strings.Repeat("é", 200), Member: "m1", Rate: 10 / float64(i+1)})
		o.Events = append(o.Events, admin.Event{At: time.Now(), Text: strings.Repeat("x", 200)})
		o.Minutes = append(o.Minutes, admin.Minute{Calls: 60, Rate: float64(i), P50: 1234567, P99: 98765432})
	}
	o.Late = []admin.SlowKey{{Type: "kv", Key: "\x1b[2J", Calls: 2, Age: 3 * time.Second, Why: "m1 is down"}}
	return o
}

// The screen of top fits into every terminal, and shows the most important things in a small one.
func TestTopFits(t *testing.T) {
	for _, size := range [][2]int{{80, 24}, {80, 40}, {50, 24}, {200, 60}, {80, 0}} {
		lines := topLines(large(), size[0], size[1])
		if size[1] > 0 && len(lines) > size[1] {
			t.Errorf("%v: %d lines", size, len(lines))
		}
		for _, l := range lines {
			if utf8.RuneCountInString(l) > size[0] || strings.ContainsAny(l, "\x1b\n") {
				t.Errorf("%v: %q", size, l)
			}
		}
		text := strings.Join(lines, "\n")
		for _, want := range []string{"m1 is down", "change c-9", "waiting for m2", "0 calls/s", "MEMBER", "m77 ",
			`kv \x1b[2J, 2 calls, 3s: m1 is down`, "BUSY KEY", "EVENTS"} {
			if !strings.Contains(text, want) {
				t.Errorf("%v: %q is missing in\n%s", size, want, text)
			}
		}
	}
}

// Calls are measured only up to 5 s. top does not claim that slower ones ended within that time.
func TestTopShowsSlowCalls(t *testing.T) {
	for want, l := range map[string]calls.Load{
		"half within 5µs, 99 % within 9.9µs": {Within: [...]uint64{0: 100, len(calls.Bounds): 0}},
		"half within 10µs, 1 % over 5s":      {Within: [...]uint64{0: 50, len(calls.Bounds): 50}},
		"half over 5s, 1 % over 5s":          {Within: [...]uint64{len(calls.Bounds): 100}},
	} {
		var o api.Overview
		o.Minutes = []admin.Minute{{P50: l.Quantile(.5), P99: l.Quantile(.99)}}
		if text := strings.Join(topLines(o, 80, 0), "\n"); !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
}

// Without a terminal, top prints once. ui prints the address of a member that answers.
func TestTopWithoutTerminal(t *testing.T) {
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/ops/v1/overview" {
			json.NewEncoder(w).Encode(large())
		}
	}))
	defer h.Close()
	at := "127.0.0.1:1," + h.URL + "/ops"
	if code, out := ask(t, "top", "--http-addr", at); code != exitOK || !strings.HasPrefix(out, "m1 is down\n") ||
		!strings.Contains(out, "m99 ") {
		t.Errorf("top: %d\n%s", code, out)
	}
	if code, out := ask(t, "top", "--http-addr", at, "--format", "json"); code != exitOK || !json.Valid([]byte(out)) {
		t.Errorf("top as JSON: %d\n%s", code, out)
	}
	if code, out := ask(t, "ui", "--http-addr", at); code != exitOK || out != h.URL+"/ops/ui/\n" {
		t.Errorf("ui: %d\n%s", code, out)
	}
}
