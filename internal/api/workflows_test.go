package api

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

// With any filter and page size, the pages have what sorting and filtering all runs would give.
func TestRunListingAgreesWithSorting(t *testing.T) {
	reach := func(ctx workflow.Context, status string) (none actor.None, _ error) {
		switch status {
		case "failed":
			return none, errors.New("as asked")
		case "waiting":
			workflow.Sleep(ctx, "sleep", time.Hour)
			return none, nil
		}
		return none, nil
	}
	a, b := workflow.New("a", reach, workflow.Options{}), workflow.New("b", reach, workflow.Options{})
	testenv.VirtualTime(t, func(t *testing.T) {
		n := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{a, b}}).Any()
		rnd, statuses := rand.New(rand.NewPCG(1, 1)), []string{"failed", "waiting", "succeeded"}
		var all []workflow.Info
		for _, id := range rnd.Perm(25) {
			time.Sleep(time.Duration(rnd.IntN(2)) * time.Millisecond) // some runs start at the same time
			for _, w := range []*workflow.Workflow[string, actor.None]{a, b}[rnd.IntN(2):] {
				status := statuses[rnd.IntN(len(statuses))]
				run, err := w.Starter.Ask(t.Context(), n, fmt.Sprint(id), status)
				if err != nil {
					t.Fatal(err)
				}
				run.Status = workflow.Status(status)
				all = append(all, run)
			}
		}
		time.Sleep(time.Second)
		s := NewServer(n, Options{})
		for _, prefix := range []string{"", "1"} {
			slices.SortFunc(all, func(x, y workflow.Info) int {
				order := cmp.Or(y.Started.Compare(x.Started), cmp.Compare(y.ID, x.ID))
				if prefix != "" {
					order = cmp.Compare(x.ID, y.ID)
				}
				return cmp.Or(order, cmp.Compare(x.Workflow, y.Workflow))
			})
			for _, status := range []string{"", "failed", "running", "waiting,failed", "succeeded,failed"} {
				var want []string
				for _, run := range all {
					if strings.HasPrefix(run.ID, prefix) && (status == "" || strings.Contains(status, string(run.Status))) {
						want = append(want, run.Workflow+"/"+run.ID)
					}
				}
				for _, limit := range []int{1, 4, 100} {
					query := fmt.Sprintf("prefix=%s&status=%s&limit=%d", prefix, status, limit)
					if got := listAllRuns(t, s, query); !slices.Equal(got, want) {
						t.Errorf("%s: got %q, want %q", query, got, want)
					}
				}
			}
		}
	})
}

func listAllRuns(t *testing.T, s *Server, query string) (names []string) {
	for after := ""; ; {
		page, err := s.actors.listRuns(t.Context(), httptest.NewRequest("GET", "/?"+query+"&after="+after, nil), nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, run := range page.Runs {
			names = append(names, run.Workflow+"/"+run.ID)
		}
		after = page.Next
		if after == "" {
			return names
		}
	}
}
