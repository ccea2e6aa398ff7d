package api

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"chainmail/admin"
	"chainmail/engine/protocol"
	"chainmail/rpc"
)

func TestRenamerCoversReportsAndKeepsItsInput(t *testing.T) {
	const hint = "see: cluster members"
	status := Status{NotJoined: hint, Waiting: []string{hint}, Checks: []admin.Check{{Why: hint}},
		Conflicts: []admin.Conflict{{Text: hint}}}
	overview := admin.Overview{Members: []admin.MemberStatus{{Error: hint}}, Late: []admin.SlowKey{{Why: hint}},
		Change: &admin.ChangeProgress{Waiting: []admin.Wait{{Help: hint}},
			Errors: []admin.ProgressError{{What: hint}}}}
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

// In each output, "cluster actors" is a hint and "cluster kv" is data.
func TestRenamerKeepsData(t *testing.T) {
	const hint, data = "see: cluster actors list", "see: cluster kv"
	outputs := func(r Renamer) string {
		var out strings.Builder
		out.WriteString(r.Text("member of cluster kv-prod; " + hint))
		out.WriteString(r.Text(`data_dir = "a \" ` + data + `" # ` + hint))
		for _, err := range []*rpc.Error{
			{Class: rpc.ErrUnavailable, Type: "t", Key: data, Text: hint},
			{Class: rpc.ErrUnavailable, Type: "cluster", Key: "kv", Text: hint},
			{Class: rpc.ErrFailed, Text: data},
			{Class: rpc.ErrRejected, AppCode: protocol.AppInvalid, Text: data},
		} {
			json.NewEncoder(&out).Encode(r.problem(hints{}.apply(err)))
		}
		for _, isJSON := range []bool{false, true} {
			log := hclog.New(&hclog.LoggerOptions{Output: r.LogWriter(&out), JSONFormat: isJSON, DisableTime: true})
			log.Warn(hint, "key", data, "error", data+"\n"+data)
		}
		return out.String()
	}
	got := outputs(NewRenamer("shop", []string{"actors", "kv"}))
	if want := strings.ReplaceAll(outputs(Renamer{}), "cluster actors", "shop actors"); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
