package httpapi_test

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/server/httpapi"
	"chainmail/topic"
)

func TestMissingMessageIsNotZero(t *testing.T) {
	b, events := newBank(), topic.New[int]("events", topic.Options{Partitions: 1})
	actor.Handle(b.accounts, "optional", func(context.Context, *account, *int) (int, error) { return 0, nil })
	actor.Handle(b.accounts, "none", func(context.Context, *account, actor.None) (int, error) { return 0, nil })
	actor.Handle(b.accounts, "raw", func(context.Context, *account, json.RawMessage) (int, error) { return 0, nil })
	clocks := actor.NewType("clock", actor.Options[account]{Codec: actor.Protobuf})
	wind := actor.Handle(clocks, "wind", func(context.Context, *account, *durationpb.Duration) (int, error) {
		return 0, nil
	})
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		const missing, null, eve, job = "is missing", "null is not", "/v1/actors/account/eve/", "/v1/actors/cron/a/set"
		mux := http.NewServeMux()
		mux.Handle("/v1/", h)
		mux.Handle("/own/{key}", httpapi.Method(c, come))
		mux.Handle("/raw", httpapi.JSON(func(*http.Request, json.RawMessage) (int, error) { return 0, nil }))
		jobWith := func(fields string) string { return strings.Replace(creditJob, `, "message": 1`, fields, 1) }
		for _, x := range []struct{ path, body, want string }{
			{eve + "credit", "", missing},
			{eve + "credit", " \n", missing},
			{eve + "credit", " null ", null},
			{eve + "credit", "0", ""},
			{eve + "optional", "", missing},
			{eve + "optional", "null", ""},
			{eve + "raw", "", missing},
			{eve + "raw", "null", ""},
			{"/raw", "", missing},
			{eve + "none", "", ""},
			{eve + "none", "null", ""},
			{eve + "none", `{"cents": 1}`, "cents"},
			{"/own/eve", "", missing},
			{"/own/eve", "null", null},
			{"/own/eve", `{"tims": 1}`, "tims"},
			{"/own/eve", "{}", ""},
			{"/v1/actors/counter/a/add", "", missing},
			{"/v1/actors/kv/a/put", `{"value": "a", "stamp": "1.1.1@m0"}`, "does not take an expected stamp"},
			{"/v1/topics/events/publish", "", missing},
			{"/v1/topics/events/publish", `[{"key": "a", "value": null}]`, null},
			{job, jobWith(""), missing},
			{job, jobWith(`, "message": null`), null},
			{job, jobWith(`, "body": ""`), missing},
			{job, jobWith(`, "message": 1, "body": "Ag=="`), "differ"},
			{job, jobWith(`, "message": 1, "body": "AQ=="`), ""},
		} {
			t.Log(x.path, x.body)
			wantError(t, post(t, mux, x.path, "all", x.body), x.want)
		}
		if w, text := send(t, h, "PUT", "/v1/limits", "all", ""); w.Code != http.StatusBadRequest {
			t.Errorf("limits without a body: got %d %s, want 400", w.Code, text)
		}
		// Protobuf encodes a zero message as no bytes, which is not a missing one.
		wantError(t, cron.Schedule(t.Context(), c, "b", "@daily", "", wind, "a", new(durationpb.Duration)), "")
	}, b.accounts, guestType, clocks, events, cron.Type)
}
