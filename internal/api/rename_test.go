package api

import (
	"encoding/json"
	"strings"
	"testing"

	"chainmail/admin"
)

func TestRenamerCoversReportsAndKeepsItsInput(t *testing.T) {
	const hint = "see: cluster members"
	status := Status{NotJoined: hint, Waiting: []string{hint}, Checks: []admin.Check{{Why: hint}},
		Conflicts: []admin.Conflict{{Text: hint}}}
	overview := admin.Overview{Members: []admin.MemberStatus{{Error: hint}}, Late: []admin.SlowKey{{Why: hint}},
		Change: &admin.ChangeProgress{Waiting: []admin.Wait{{Help: hint}}, Errors: []admin.ProgressError{{What: hint}}}}
	refusal := problem("invalid", hint)
	r := NewRenamer("shop", []string{"members"})
	got, _ := json.Marshal([]any{r.status(status), r.overview(overview), r.problem(refusal)})
	input, _ := json.Marshal([]any{status, overview, refusal})
	if want := strings.ReplaceAll(string(input), "cluster members", "shop members"); string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if strings.Contains(string(input), "shop") {
		t.Errorf("the input has changed: %s", input)
	}
}
