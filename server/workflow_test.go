package server

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/api"
	"chainmail/workflow"
)

func TestWorkflowCommands(t *testing.T) {
	approved := workflow.NewSignal[string]("approved")
	stuck := workflow.NewUndoFunc("stuck", func(context.Context, string, int) error { panic("cannot undo") })
	order := workflow.New("order", func(ctx workflow.Context, n int) (string, error) {
		workflow.Step(ctx, "divide", func(context.Context) (int, error) { return 10 / n, nil }, stuck.With(n))
		return workflow.Await(ctx, "approval", approved, 0)
	}, workflow.Options{Signals: []workflow.AnySignal{approved}, UndoFuncs: []workflow.AnyUndoFunc{stuck}})
	quick := workflow.New("quick", func(_ workflow.Context, n int) (int, error) { return n, nil }, workflow.Options{})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{order, quick}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	s := api.NewServer(n, api.Options{Grants: api.Grants{{Token: api.HashToken("operator"), Right: api.Operate},
		{Token: api.HashToken("reader"), Right: api.Read},
		{Token: api.HashToken("approver"), Permission: api.Permission{Type: "order", Method: "signal:approved"}}}})
	defer s.Close()
	web := httptest.NewServer(s)
	defer web.Close()
	for i := range 1200 { // more than a page
		if _, err := quick.Run(t.Context(), n, fmt.Sprintf("%04d", i), i); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct {
		command string
		code    int
		says    string
	}{
		{"start order a 5", exitOK, "running"},
		{"start order a 6", exitFailed, "another input"},
		{"start order b five", exitUsage, "not JSON"},
		{"start order zero 0", exitOK, "running"},
		{"start order b 1", exitOK, "running"},
		{"start quick x 7 --wait", exitOK, "7"},
		{"show order a", exitOK, `waits    step "approval" waits for the signal approved`},
		{"await order a --timeout 100ms", exitGaveUp, "it continues"},
		{"show order zero", exitOK, "divide by zero"},
		{"show order nobody", exitFailed, "no run with this ID"},
		{"list --status paused", exitOK, "order     zero  paused"},
		{"list --status succeeded --limit 0", exitOK, "1199"},
		{"list --status sleeping", exitFailed, "not one of pending"},
		{"list kv", exitFailed, `no workflow "kv"`},
		{"resume order --status paused", exitOK, "1 run was resumed"},
		{"terminate order zero", exitOK, "terminated"},
		{"show order b", exitOK, "undo:divide"},
		{"cancel order b", exitOK, "compensating"},
		{"skip order b divide", exitFailed, "undo:divide"},
		{"skip order b undo:divide", exitOK, ""},
		{"await order b", exitFailed, "has ended as canceled"},
		{"show order b", exitOK, "skipped"},
		{"signal order a @reply", exitFailed, "has no method"},
		{`signal order a approved "ada" --token reader`, exitFailed, "forbidden"},
		{"cancel order a --token approver", exitFailed, "forbidden"},
		{"list --token approver", exitFailed, "forbidden"},
		{"show order a --token reader", exitOK, "waiting"},
		{`signal order a approved "ada" --token approver --idempotency-key k`, exitOK, ""},
		{`signal order a approved "ada" --idempotency-key k --wait`, exitOK, "{}"},
		{"await order a", exitOK, `"ada"`},
		{"cancel order a", exitFailed, "succeeded already"},
	} {
		for {
			var out strings.Builder
			args := append([]string{"--http-addr", web.URL, "--token", "operator", "workflow"}, strings.Fields(x.command)...)
			code := run(t.Context(), args, nil, &out, &out)
			if strings.Contains(out.String(), "status   running") { // show is too early
				continue
			}
			if code != x.code || !strings.Contains(out.String(), x.says) {
				t.Errorf("%s: got exit code %d and %.500s, want %d and %s", x.command, code, &out, x.code, x.says)
			}
			break
		}
	}
}
