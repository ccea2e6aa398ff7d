package api

import (
	"net/url"
	"strings"
	"testing"
)

func TestPathEscapesValues(t *testing.T) {
	got := AskActor.At("{key}", "..", "a/b?").Query(url.Values{"ttl": {"1 s"}}).Path()
	if want := "/v1/actors/%7Bkey%7D/%2E%2E/a%2Fb%3F?ttl=1+s"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A declaration that leaves out the right would be open to everybody.
func TestRoutesDeclareTheirRight(t *testing.T) {
	for _, r := range routes {
		method, path, _ := strings.Cut(r.pattern, " ")
		want := Open
		if modifies(method, path) {
			want = Write
		} else if strings.HasPrefix(path, "/v1/") {
			want = Read
		}
		if r.right < want {
			t.Errorf("%s: got the right %s, want at least %s", r.pattern, r.right, want)
		}
	}
}
