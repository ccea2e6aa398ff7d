package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
)

// A request without Idempotency-Key is refused, because its repeat would take effect again.
func TestPutNeedsAKey(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{carts}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	r := httptest.NewRequest("POST", "/carts/ada", strings.NewReader(`{"item":"apple","count":1}`))
	r.SetPathValue("name", "ada")

	w := httptest.NewRecorder()
	(&host{node: n}).put(w, r)
	if w.Code != http.StatusBadRequest {
		t.Errorf("%d %s", w.Code, w.Body)
	}
}
