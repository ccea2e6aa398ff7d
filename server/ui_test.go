package server

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestUIPrintsMemberThatAnswers(t *testing.T) {
	h := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer h.Close()
	code, out := ask(t, "ui", "--http-addr", "127.0.0.1:1,"+h.URL+"/ops")
	if want := h.URL + "/ops/ui/\n"; code != exitOK || out != want {
		t.Errorf("got %d %q, want %q", code, out, want)
	}
}
