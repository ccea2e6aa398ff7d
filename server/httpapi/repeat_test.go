package httpapi_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/topic"
)

// bankWithMessage returns a program whose method pay answers with the number of payments.
func bankWithMessage[Payment any]() ([]actor.Registered, *actor.Method[Payment, int]) {
	type bank struct{ Payments int }
	banks := actor.NewType("bank", actor.Options[bank]{})
	pay := actor.Handle(banks, "pay", func(_ context.Context, b *bank, _ Payment) (int, error) {
		b.Payments++
		return b.Payments, nil
	})
	return []actor.Registered{banks, topic.New[Payment]("payments", topic.Options{Partitions: 1})}, pay
}

func TestRepeatIsRecognizedByEveryProgram(t *testing.T) {
	type (
		plain   struct{ Cents int }
		withFee struct{ Cents, Fee, Tip int }
		withTip struct{ Tip, Cents int }
	)
	oldTypes, payOld := bankWithMessage[plain]()
	tipTypes, payTip := bankWithMessage[withTip]()
	const old, tip = 0, 1 // the members with these programs
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 2, Config: func(i int, c *chainmail.Config) {
			c.Types = [][]actor.Registered{oldTypes, tipTypes}[i]
		}})
		var routes [2]http.ServeMux
		routes[old].Handle("/pay/{key}", httpapi.Method(c.Node(old), payOld))
		routes[tip].Handle("/pay/{key}", httpapi.Method(c.Node(tip), payTip))
		for i := range routes {
			api := httpapi.New(c.Node(i),
				httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Write }})
			defer api.Close()
			routes[i].Handle("/v1/", api)
		}
		var tipped []string // only an owner with the field runs a call that sets it
		for i := 0; len(tipped) < 2; i++ {
			if at, _ := c.Node(tip).Admin().Locate("bank", fmt.Sprint(i)); at.Owner == c.Node(tip).ID() {
				tipped = append(tipped, fmt.Sprint(i))
			}
		}
		alice, bob := tipped[0], tipped[1]
		for path, format := range map[string]string{"/v1/actors/bank/" + alice + "/pay": "%s", "/pay/" + bob: "%s",
			"/v1/topics/payments/publish": `[{"key":"k","value":%s}]`} {
			answers := map[string]string{}
			for _, x := range []struct {
				member    int
				key, body string
				want      int
			}{
				{old, "a", `{"Cents":5}`, 200},
				{tip, "a", `{"Cents":5}`, 200},
				{tip, "a", `{"Tip":0, "Cents":5}`, 200},
				{tip, "a", `{"Cents":6}`, 409},
				{tip, "a", `{"Cents":5,"Tip":1}`, 409},
				{old, "a", `{"Tip":0, "Cents":5}`, 200},
				{old, "a", `{"Cents":"5"}`, 409},
				{old, "a", `{ "Cents": 5 }`, 200},
				{old, "a", `{"Cents":6}`, 409},
				{old, `"a"`, `{"Cents":6}`, 409},
				{old, "a", `{"Cents":5,"Tip":1}`, 409},
				{old, "b", `{"Cents":5,"Tip":1}`, 400},
				{tip, "b", `{"Cents":5,"Tip":1}`, 200},
				{old, "b", `{"Cents":5,"Tip":1}`, 200},
				{old, "b", `{"cents":5,"tip":1}`, 200},
				{old, "b", `{"Cents":5,"Tip":2}`, 409},
				{old, "b", `{"Cents":5}`, 409},
				{tip, "b", `{"Cents":5,"Tip":2}`, 409},
				{tip, "b", `{"Cents":5}`, 409},
			} {
				r := httptest.NewRequest("POST", "http://localhost"+path,
					strings.NewReader(fmt.Sprintf(format, x.body)))
				r.Header.Set("Idempotency-Key", x.key)
				w := httptest.NewRecorder()
				routes[x.member].ServeHTTP(w, r)
				if w.Code == 200 && answers[x.key] == "" {
					answers[x.key] = w.Body.String()
				}
				if w.Code != x.want || w.Code == 200 && w.Body.String() != answers[x.key] {
					t.Errorf("%s %+v: got %d %s; the first answer was %s", path, x, w.Code, w.Body, answers[x.key])
				}
			}
		}
		client, once := c.Client(), rpc.WithIdempotencyKey("b")
		_, payFee := bankWithMessage[withFee]()
		if n, err := payFee.Ask(t.Context(), client, alice, withFee{Cents: 5, Tip: 1}, once); n != 2 || err != nil {
			t.Errorf("a repeat from a Go client: got %d, %v, want 2", n, err)
		}
		_, err := payTip.Ask(t.Context(), client, alice, withTip{Cents: 5}, once)
		if !errors.Is(err, rpc.ErrKeyReused) {
			t.Errorf("another tip from a Go client: got %v, want ErrKeyReused", err)
		}
	})
}
