package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
)

// What a caller is told to be allowed is exactly what is not refused.
func TestAllowedAgreesWithTheChecks(t *testing.T) {
	orders := actor.NewType("order", actor.Options[struct{}]{})
	nothing := func(context.Context, *struct{}, actor.None) (actor.None, error) { return actor.None{}, nil }
	actor.Query(orders, "look", nothing)
	actor.Handle(orders, "pay", nothing)
	actor.Handle(orders, "ship", nothing, actor.Private)
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{orders}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	token := HashToken(readToken)
	readAndAsk := func(typ, method string) Options {
		return Options{Grants: Grants{{Token: token, Right: Read}, {Token: token, Permission: Permission{typ, method}}}}
	}
	writeIf := func(matches func(*http.Request) bool) Options {
		return Options{Allow: func(r *http.Request) Right {
			if matches(r) {
				return Write
			}
			return Read
		}}
	}
	for name, c := range map[string]struct {
		opt  Options
		want string
	}{
		"operate":      {Options{Grants: Grants{{Token: token, Right: Operate}}}, "members look pay ship"},
		"ask the type": {readAndAsk("order", "*"), "look pay"},
		"ask another":  {readAndAsk("kv", "*"), "look"},
		"by key":       {writeIf(func(r *http.Request) bool { return r.PathValue("key") == "a//b" }), "look pay"},
		"by other key": {writeIf(func(r *http.Request) bool { return r.PathValue("key") == "a/b" }), "look"},
		"by path":      {writeIf(func(r *http.Request) bool { return r.URL.Path == "/v1/actors/order/a//b/pay" }), "look pay"},
		"by verb":      {writeIf(func(r *http.Request) bool { return r.Method == http.MethodGet }), "look"},
	} {
		g := &gate{t: t, s: NewServer(n, c.opt)}
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "http://localhost/v1/allowed?type=order&key=a//b", nil)
		r.Header.Set("Authorization", "Bearer "+readToken)
		g.s.ServeHTTP(w, r)
		var allowed Allowed
		if err := json.Unmarshal(w.Body.Bytes(), &allowed); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		got := mapSlice(allowed.Methods, func(m AllowedMethod) string { return m.Method })
		if allowed.ChangeMembers {
			got = slices.Insert(got, 0, "members")
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		for _, method := range []string{"look", "pay", "ship"} {
			status := g.send(http.MethodPost, AskActor.At("order", "a//b", method).Path(), readToken, "")
			if (status == http.StatusOK) != slices.Contains(got, method) {
				t.Errorf("%s: got the status %d for %s, although the caller was told %q", name, status, method, got)
			}
		}
	}
}
