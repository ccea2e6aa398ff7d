package httpapi_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/workflow"
)

func TestOwnRouteHonoursOrRefusesIdempotencyKey(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		order := workflow.New("order", func(workflow.Context, int) (int, error) { return 0, nil }, workflow.Options{})
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{order}})
		add := func(r *http.Request, opts ...rpc.Option) error {
			_, err := c.Node(0).Counter().Add(r.Context(), r.URL.Path, 1, opts...)
			return err
		}
		start := func(r *http.Request, id string) error { return order.Start(r.Context(), c, id, 0) }
		runs := 0
		for _, x := range []struct {
			route  string
			serve  func(r *http.Request, key string) error
			status int
			sum    int64 // after two requests
		}{
			{"POST /ignores", func(r *http.Request, _ string) error { return add(r) }, 400, 0},
			{"POST /passes", func(r *http.Request, key string) error { return add(r, rpc.WithIdempotencyKey(key)) }, 200, 1},
			{"POST /deletes", func(r *http.Request, _ string) error {
				r.Header.Del("Idempotency-Key")
				return add(r)
			}, 200, 2},
			{"POST /reads", func(r *http.Request, _ string) error {
				_, err := c.Node(0).Counter().Get(r.Context(), "other")
				return err
			}, 200, 0},
			{"POST /orders/17", func(r *http.Request, _ string) error { return start(r, "17") }, 200, 0},
			{"POST /id-from-key", func(r *http.Request, key string) error { return start(r, "web/"+key) }, 200, 0},
			{"POST /id-from-body", func(r *http.Request, _ string) error { return start(r, "order-18") }, 200, 0},
			{"DELETE /value", func(r *http.Request, _ string) error {
				_, err := c.Node(0).KV().Delete(r.Context(), "value")
				return err
			}, 200, 0},
			{"POST /v1/new-id", func(r *http.Request, _ string) error {
				runs++
				return start(r, fmt.Sprint(runs))
			}, 400, 0},
		} {
			method, path, _ := strings.Cut(x.route, " ")
			h := httpapi.JSON(func(r *http.Request, _ struct{ ID string }) (actor.None, error) {
				return actor.None{}, x.serve(r, r.Header.Get("Idempotency-Key"))
			})
			for range 2 {
				w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, strings.NewReader(`{"ID": "order-18"}`))
				r.Header.Set("Idempotency-Key", "once")
				if h.ServeHTTP(w, r); w.Code != x.status {
					t.Errorf("%s: got %d %s, want %d", x.route, w.Code, w.Body, x.status)
				}
			}
			if sum, err := c.Node(0).Counter().Get(t.Context(), path); sum != x.sum || err != nil {
				t.Errorf("%s: got the sum %d, %v, want %d", x.route, sum, err, x.sum)
			}
		}
	})
}
