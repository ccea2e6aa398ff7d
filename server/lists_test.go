package server

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/ring"
)

// A command that lists only the first or the last of many things says so. If nothing is missing, it
// says nothing.
func TestListsSayWhatIsMissing(t *testing.T) {
	keys, changes, before := 0, 0, 0 // what the member has: keys, changes, and events that it no longer keeps
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/placement":
			json.NewEncoder(w).Encode(&membership.Placement{Version: 1,
				Members: []membership.Member{{ID: "a"}}, Base: []ring.Member{{ID: "a"}}})
		case "/v1/actors":
			p := api.Page{}
			for i := range keys {
				p.Items = append(p.Items,
					api.Item{Name: api.MakeName(fmt.Sprint("k", i)), Member: "a", Value: json.RawMessage(`{"value":"x"}`)})
			}
			json.NewEncoder(w).Encode(p)
		case "/v1/changes":
			json.NewEncoder(w).Encode(api.ChangeList{Changes: make([]membership.Change, changes)})
		case "/v1/events":
			b, _ := json.Marshal(admin.Event{Seq: uint64(before) + 1, Text: "x"})
			fmt.Fprintf(w, "data: %s\n\n", b)
		}
	}))
	defer h.Close()
	for _, x := range []struct {
		args    []string
		count   *int
		maximum int // that is shown without a remark
		says    string
	}{
		{[]string{"actors", "list", "kv"}, &keys, 100, "more keys than these 100"},
		{[]string{"actors", "list", "kv", "--limit", "2"}, &keys, 2, "use --limit 0"},
		{[]string{"change", "list"}, &changes, membership.MaxHistory - 1, "only the last 64 changes"},
		{[]string{"events"}, &before, 0, "1 older event is"},
	} {
		for _, format := range []string{formatTable, formatJSON} {
			for n, want := range map[int]bool{x.maximum: false, x.maximum + 1: true} {
				*x.count = n
				code, out := ask(t, append(x.args, "--http-addr", h.URL, "--format", format)...)
				if code != exitOK || strings.Contains(out, x.says) != want {
					t.Errorf("%v with %d, as %s: code %d, want %q: %t\n%s", x.args, n, format, code, x.says, want, out)
				}
			}
		}
	}
}
