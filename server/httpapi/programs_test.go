package httpapi_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/server/httpapi"
	"chainmail/workflow"
)

// programCluster is a cluster whose members start with the types that it has at that time.
type programCluster struct {
	*chainmailtest.Cluster
	t     *testing.T
	types []actor.Registered
}

func newProgramCluster(t *testing.T, types ...actor.Registered) *programCluster {
	c := &programCluster{t: t, types: types}
	c.Cluster = chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, cfg *chainmail.Config) { cfg.Types = c.types }})
	return c
}

func (c *programCluster) deploy(members []int, types ...actor.Registered) {
	c.types = types
	for _, i := range members {
		c.Stop(i)
		c.Restart(i)
		c.Settle()
	}
}

// operate sends an operator's request to the last member, and returns the body of its successful answer.
func (c *programCluster) operate(method, path string) string {
	c.t.Helper()
	api := httpapi.New(c.Node(2), httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Operate }})
	defer api.Close()
	w := httptest.NewRecorder()
	api.ServeHTTP(w, httptest.NewRequest(method, "http://localhost"+path, nil))
	if w.Code/100 != 2 {
		c.t.Fatalf("%s %s: got %d %s", method, path, w.Code, w.Body)
	}
	return w.Body.String()
}

func (c *programCluster) want(path, text string, isWanted bool) {
	c.t.Helper()
	if got := c.operate("GET", path); strings.Contains(got, text) != isWanted {
		c.t.Errorf("%s: got %s, want %q in it: %t", path, got, text, isWanted)
	}
}

func TestRunsOfDroppedWorkflowCanBeListedAndDeleted(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var ended atomic.Int64
		w := workflow.New("old", func(ctx workflow.Context, _ int) (int, error) {
			workflow.Sleep(ctx, "wait", time.Hour)
			return workflow.Step(ctx, "end", func(context.Context) (int, error) { return int(ended.Add(1)), nil })
		}, workflow.Options{})
		c := newProgramCluster(t, w)
		for _, id := range []string{"deleted", "kept"} {
			if err := w.Start(t.Context(), c, id, 0); err != nil {
				t.Fatal(err)
			}
		}
		all := []int{0, 1, 2}
		c.deploy(all)
		c.want("/v1/status", "keys of type old are stored", true)
		c.want("/v1/actors?type=old", "deleted", true)
		c.operate("DELETE", "/v1/states/old/deleted")
		c.want("/v1/actors?type=old", "deleted", false)

		// What the operator has not deleted continues when the workflow returns.
		c.deploy(all, w)
		c.Skip(2 * time.Hour)
		if _, err := w.Result(t.Context(), c, "kept"); err != nil || ended.Load() != 1 {
			t.Errorf("got %v and %d ended runs, want one", err, ended.Load())
		}
		c.want("/v1/status", "keys of type old", false)
	})
}

func TestStatusShowsRolloutsAndFailedKeys(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		type user struct{ Mail string }
		old := actor.NewType("user", actor.Options[user]{})
		next := actor.NewType("user", actor.Options[user]{SchemaVersion: 1,
			Migrate: func(*actor.PreviousState, *user) error { return nil }})
		byMail := actor.Unique(next, "mail", func(u *user) []string { return []string{u.Mail} })
		set := actor.Handle(old, "set", func(_ context.Context, u *user, mail string) (int, error) { u.Mail = mail; return 0, nil })
		c := newProgramCluster(t, old)
		for _, key := range []string{"ada", "bob"} {
			if _, err := set.Ask(t.Context(), c, key, "same"); err != nil {
				t.Fatal(err)
			}
		}
		c.deploy([]int{0, 1}, next)
		c.want("/v1/status", "the rollout becomes final when any of these members stops: m2", true)
		c.deploy([]int{2}, next)
		if n, err := byMail.Count(t.Context(), c, "same"); n != 2 {
			t.Fatalf("got %d hits and %v, want 2", n, err)
		}
		c.want("/v1/status", "rollout", false)
		c.want("/v1/status", "some keys cannot be added to the index user/mail", true)
	})
}
