package api

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/workflow"
)

// RunPage is one page of a listing of runs, sorted by workflow and ID.
type RunPage struct {
	Workflows []string        `json:"workflows"` // the names of all that the member has
	Runs      []workflow.Info `json:"runs"`
	// Next is the value of ?after= for the next page, or "" after the last. A page may be empty before that.
	Next string `json:"next,omitempty"`
}

// runState is the stored state of a workflow run, as far as a listing of runs needs it.
type runState interface {
	Summarize(workflow, id string) workflow.Info
}

// workflows returns the types that are workflows, sorted by name.
func (c *catalog) workflows() (names []string) {
	return slices.DeleteFunc(c.typeNames(), func(name string) bool { return c.custom[name] == nil || !c.custom[name].IsWorkflow() })
}

// RunStatuses are the statuses that a run can have.
var RunStatuses = []string{"pending", "running", "waiting", "compensating", "paused", "succeeded", "failed", "canceled", "terminated"}

// runQuery selects the workflow runs for one page of a listing. Empty filters select all.
type runQuery struct {
	admin.ListQuery
	statuses []string
	limit    int
}

// listRuns serves one page of a listing of workflow runs, filtered by ?workflow=, ?status= and
// ?prefix=. Statuses are not indexed, so a page scans at most calls.MaxListItems runs of one
// workflow.
func (h *actorHandlers) listRuns(ctx context.Context, r *http.Request, _ NoBody) (RunPage, error) {
	v, all := r.URL.Query(), h.types.workflows()
	q := runQuery{admin.ListQuery{Prefix: v.Get("prefix"), Limit: calls.MaxListItems}, nil, limitParam(r)}
	for status := range strings.FieldsFuncSeq(v.Get("status"), func(r rune) bool { return r == ',' }) {
		q.statuses = append(q.statuses, status)
		if !slices.Contains(RunStatuses, status) {
			return RunPage{}, problem("bad-request", "status=%q is none of %s", status,
				strings.Join(RunStatuses, ", "))
		}
	}
	names := all
	if name := v.Get("workflow"); name != "" {
		names = []string{name}
		if !slices.Contains(all, name) {
			return RunPage{}, problem("rejected", "member %s has no workflow %q; it has %q", h.node.ID(), name, all)
		}
	}
	after, err := cursorParam(r)
	if err != nil {
		return RunPage{}, err
	}
	defer h.long.enterListing(ctx)()
	afterName, afterID, _ := strings.Cut(after, "/")
	page := RunPage{Workflows: all, Runs: []workflow.Info{}}
	for _, name := range names {
		q.Type = name
		q.After = ""
		if name < afterName {
			continue
		} else if name == afterName {
			q.After = afterID
		}
		if err := h.appendRuns(ctx, &page, h.types.custom[name], q); err != nil || page.Next != "" {
			return page, listHints.apply(err)
		}
	}
	return page, nil
}

func (h *actorHandlers) appendRuns(ctx context.Context, page *RunPage, t *host.Type, q runQuery) error {
	if len(q.statuses) == 0 {
		q.Limit = q.limit
	}
	keys, err := h.node.List(ctx, q.ListQuery)
	for i, x := range keys.Items {
		state, err := t.Read(x.Pages)
		if err != nil {
			return err
		}
		if run := state.(runState).Summarize(t.Name, x.Key); len(q.statuses) == 0 || slices.Contains(q.statuses, string(run.Status)) {
			page.Runs = append(page.Runs, run)
		}
		if len(page.Runs) == q.limit || keys.More && i == len(keys.Items)-1 {
			page.Next = encodeCursor(t.Name + "/" + x.Key)
			break
		}
	}
	return err
}
