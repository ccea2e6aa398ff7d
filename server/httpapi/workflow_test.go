package httpapi_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/workflow"
)

func TestReadersSeeNoMetadataAndNoHiddenFieldsOfARun(t *testing.T) {
	type order struct {
		Item string
		Card string `json:"-" cbor:"card"`
	}
	changed := workflow.NewSignal[order]("changed")
	w := workflow.New("order", func(ctx workflow.Context, o order) (order, error) {
		if _, err := workflow.Await(ctx, "signal", changed, 0); err != nil {
			return o, err
		}
		return workflow.Step(ctx, "step", func(ctx context.Context) (order, error) {
			if got := actor.Metadata(ctx)["authorization"]; got != "SECRET" {
				t.Errorf("got the metadata %q in a step, want the secret", got)
			}
			return o, nil
		})
	}, workflow.Options{Signals: []workflow.AnySignal{changed}, Private: true})
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{w}})
		ctx := actor.WithMetadata(t.Context(), map[string]string{"authorization": "SECRET"})
		o := order{"apples", "SECRET"}
		for _, err := range []error{w.Start(ctx, c.Client(), "1", o), changed.Send(ctx, c.Client(), w, "1", o)} {
			if !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("got %v for a client, want %v", err, rpc.ErrRejected)
			}
		}
		wantError(t, errors.Join(changed.Send(ctx, c, w, "1", o), changed.Send(ctx, c, w, "1", o)), "")
		wantError(t, errorOf(w.Run(ctx, c, "1", o)), "")

		api := httpapi.New(c.Any(), httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Read }})
		defer api.Close()
		for _, path := range []string{"actors/order/1/describe", "actors/order/1/result", "actors?type=order", "workflows"} {
			answer := httptest.NewRecorder()
			api.ServeHTTP(answer, httptest.NewRequest("GET", "http://localhost/v1/"+path, nil))
			if body := answer.Body.String(); strings.Contains(body, "SECRET") || !strings.Contains(body, "succeeded") {
				t.Errorf("GET %s: got %s, want the run without the secret", path, body)
			}
		}
		// A client that may watch can decode the pages as it likes.
		listed, err := calls.ListPage(t.Context(), calls.Of(c.Client()), calls.ListQuery{Type: "order", Limit: 1})
		if err != nil {
			t.Fatal(err)
		}
		if pages := fmt.Sprintf("%s", listed.Items[0].Pages); strings.Contains(pages, "SECRET") || !strings.Contains(pages, "succeeded") {
			t.Errorf("a client lists %q, want the run without the secret", pages)
		}
		type spy struct {
			Run      struct{ Status string }
			Input    string `page:"@hidden:input"`
			Metadata string `page:"@hidden:metadata"`
		}
		e, err := testenv.First(actor.NewType("order", actor.Options[spy]{}).Watch(t.Context(), c.Client(), "1"))
		if err != nil {
			t.Fatal(err)
		}
		if s := e.State; s.Run.Status != "succeeded" || s.Input+s.Metadata != "" {
			t.Errorf("a watcher sees %+v, want a run that has succeeded, without input and metadata", s)
		}
	})
}
