package api

import (
	"cmp"
	"context"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/member"
	"chainmail/internal/scan"
	"chainmail/workflow"
)

// RunPage is one page of a listing of runs. They are sorted by their start, newest first, or by ID.
type RunPage struct {
	Runs []Run `json:"runs"`
	// Next is the value of ?after= for the next page, or "" after the last. A page may be empty before that.
	Next string `json:"next,omitempty"`
}

// Run is a run in a listing.
type Run struct {
	workflow.Info
	RawID []byte `json:"id_base64,omitempty"` // set only if the ID is not valid UTF-8, as in Name
}

// runState is the stored state of a workflow run, as far as a listing of runs needs it.
type runState interface {
	Summarize(workflow, id string) workflow.Info
	IndexGroup(workflow.Status) string
}

// workflows returns the types that are workflows, sorted by name.
func (c *catalog) workflows() (names []string) {
	return slices.DeleteFunc(c.typeNames(), func(name string) bool { return c.custom[name] == nil || !c.custom[name].IsWorkflow() })
}

// RunStatuses are the statuses that a run can have.
var RunStatuses = []string{"pending", "running", "waiting", "compensating", "paused", "succeeded", "failed", "canceled", "terminated"}

// runListing gathers one page of runs, by merging a scan for each workflow and index group. It reads
// one page of each scan, whatever the number of runs.
//
// The scans are merged by the positions of their runs. In a listing by ID, the position is the ID.
// Otherwise it is the index entry without its group: the time of the start, and the ID.
type runListing struct {
	statuses  []string // none: all
	prefix    string
	isByID    bool
	after     string // the position at which the previous page has ended, or ""
	limit     int
	direction protocol.Direction

	runs []listedRun
	end  string // the last position of the page, because a scan is incomplete beyond it; "": none
}

type listedRun struct {
	position string
	workflow.Info
}

// listRuns serves one page of a listing of workflow runs, filtered by ?workflow=, ?status= and ?prefix=.
func (h *actorHandlers) listRuns(ctx context.Context, r *http.Request, _ NoBody) (RunPage, error) {
	l, err := newRunListing(r)
	if err != nil {
		return RunPage{}, err
	}
	all := h.types.workflows()
	names := all
	if name := r.URL.Query().Get("workflow"); name != "" {
		names = []string{name}
		if !slices.Contains(all, name) {
			return RunPage{}, problem("rejected", "member %s has no workflow %q; its workflows are %q",
				h.node.ID(), name, all)
		}
	}
	ctx, release := scan.WithPermit(ctx, &h.long.budget.Listings)
	defer release()
	for _, name := range names {
		t := h.types.custom[name]
		for _, group := range l.groups(t) {
			if err := l.scan(ctx, member.Of(h.node).Scanner, t, group); err != nil {
				return RunPage{}, runHints.apply(err)
			}
		}
	}
	return l.page(), nil
}

var runHints = hints{"unavailable": "cluster members; while an index is built: cluster workflow list --by-id"}

func newRunListing(r *http.Request) (l *runListing, err error) {
	v := r.URL.Query()
	l = &runListing{prefix: v.Get("prefix"), limit: limitParam(r), direction: protocol.Backward}
	if l.prefix != "" || boolParam(r, "by_id", false) {
		l.isByID = true
		l.direction = protocol.Forward
	}
	l.statuses = strings.FieldsFunc(v.Get("status"), func(r rune) bool { return r == ',' })
	for _, status := range l.statuses {
		if !slices.Contains(RunStatuses, status) {
			return nil, problem("bad-request", "status=%q is not one of %s", status, strings.Join(RunStatuses, ", "))
		}
	}
	l.after, err = cursorParam(r)
	return l, err
}

// groups returns the index groups of a workflow that have the wanted runs, or only "" for a scan by ID.
func (l *runListing) groups(t *host.Type) []string {
	groupOf := func(status string) string {
		return reflect.New(t.State).Interface().(runState).IndexGroup(workflow.Status(status))
	}
	switch {
	case l.isByID:
		return []string{""}
	case len(l.statuses) == 0:
		return []string{groupOf("")}
	}
	return slices.Compact(slices.Sorted(slices.Values(mapSlice(l.statuses, groupOf))))
}

// scan adds the next runs of a workflow in one of its groups.
func (l *runListing) scan(ctx context.Context, s *scan.Scanner, t *host.Type, group string) error {
	q := calls.ListQuery{Type: t.Name, Prefix: l.prefix, Limit: l.limit, Direction: l.direction}
	// Without a group, the runs are listed by ID, which needs no index. Positions omit the prefix of
	// the group, so that one cursor serves the scans of all groups.
	beforePosition := ""
	if group != "" {
		q.Index = host.RunIndex
		q.From = group
		q.To = group + "\xff"
		beforePosition = host.RunIndex + "/" + group
	}
	if l.after != "" {
		q.After = beforePosition + l.after
	}
	keys, err := s.Scan(ctx, q)
	if err != nil {
		return err
	}
	position := ""
	for _, x := range keys.Items {
		position = strings.TrimPrefix(x.Key, beforePosition)
		id := x.Key
		if group != "" {
			_, id = protocol.SplitEntry(x.Key)
		}
		run := summarize(t, id, x.Pages)
		// A scan by ID has runs of any status, and an index group may have several statuses.
		if len(l.statuses) == 0 || slices.Contains(l.statuses, string(run.Status)) {
			l.runs = append(l.runs, listedRun{position, run})
		}
	}
	if keys.More {
		// If the page went further with the runs of other scans, it would skip some of this one.
		l.endAt(position)
	}
	return nil
}

// summarize describes a run. One that cannot be decoded has no status, and is listed so that an
// operator can find it.
func summarize(t *host.Type, id string, pages map[string][]byte) workflow.Info {
	state, err := t.ReadAll(pages)
	if err != nil {
		return workflow.Info{Workflow: t.Name, ID: id, Error: err.Error()}
	}
	return state.(runState).Summarize(t.Name, id)
}

// endAt makes the page end at a position, unless it ends earlier.
func (l *runListing) endAt(position string) {
	if l.end == "" || l.direction.Compare(position, l.end) < 0 {
		l.end = position
	}
}

// page returns the runs up to the position that all scans have reached. Runs of several workflows may
// have the same position. They stay on one page, even if that exceeds the limit.
func (l *runListing) page() RunPage {
	compare := func(a, b listedRun) int {
		return cmp.Or(l.direction.Compare(a.position, b.position), strings.Compare(a.Workflow, b.Workflow))
	}
	slices.SortFunc(l.runs, compare)
	runs := slices.CompactFunc(l.runs, func(a, b listedRun) bool { return compare(a, b) == 0 }) // groups overlap
	if len(runs) > l.limit {
		l.endAt(runs[l.limit-1].position)
	}
	page := RunPage{Runs: []Run{}, Next: encodeCursor(l.end)}
	for _, run := range runs {
		if l.end == "" || l.direction.Compare(run.position, l.end) <= 0 {
			page.Runs = append(page.Runs, Run{run.Info, MakeName(run.ID).Raw})
		}
	}
	return page
}
