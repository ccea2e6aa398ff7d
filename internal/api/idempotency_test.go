package api

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/topic"
)

func TestEachRouteHonoursOrRefusesIdempotencyKey(t *testing.T) {
	// A route that takes the key needs a request here, and another one with the same key.
	examples := map[string]struct{ path, body, other string }{
		"POST /v1/actors/{type}/{key}/{method}": {"/v1/actors/counter/c/add", `{"delta":1}`, `{"delta":2}`},
		"POST /v1/topics/{type}/publish": {"/v1/topics/news/publish",
			`[{"key":"k","value":1}]`, `[{"key":"k","value":2}]`},
		"POST /v1/changes": {"/v1/changes", `{"remove":["m3"]}`, `{"remove":["m2"]}`},
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		news := topic.New[int]("news", topic.Options{})
		c := chainmailtest.New(t, chainmailtest.Options{Members: 4, Types: []actor.Registered{news}})
		s := NewServer(c.Node(0), Options{Allow: func(*http.Request) Right { return Operate }})
		defer s.Close()
		send := func(method, path, body, key string) *httptest.ResponseRecorder {
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, "http://localhost"+path, strings.NewReader(body))
			r.Header.Set(idHeader, key)
			s.ServeHTTP(w, r)
			return w
		}
		wildcard := regexp.MustCompile(`\{.*?\}`)
		for _, r := range routes {
			method, path, _ := strings.Cut(r.pattern, " ")
			x, isHonoured := examples[r.pattern]
			if !isHonoured {
				w := send(method, wildcard.ReplaceAllString(path, "kv"), "{}", "once")
				if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "takes no "+idHeader) {
					t.Errorf("%s: got %d %s, want a refusal of the header", r.pattern, w.Code, w.Body)
				}
				continue
			}
			first, repeat := send(method, x.path, x.body, "once"), send(method, x.path, x.body, `"once"`)
			outcome := func(w *httptest.ResponseRecorder) string {
				if change := w.Header().Get("Location"); change != "" { // its body has the progress
					return change
				}
				return w.Body.String()
			}
			if first.Code/100 != 2 || outcome(repeat) != outcome(first) {
				t.Errorf("%s: got %s, then %s, want one success twice", r.pattern, first.Body, repeat.Body)
			}
			if w := send(method, x.path, x.other, "once"); !strings.Contains(w.Body.String(), "key-reused") {
				t.Errorf("%s with another body: got %d %s, want key-reused", r.pattern, w.Code, w.Body)
			}
			if w := send(method, x.path, x.other, ""); w.Code != http.StatusBadRequest {
				t.Errorf("%s with an empty key: got %d %s, want 400", r.pattern, w.Code, w.Body)
			}
		}
	})
}
