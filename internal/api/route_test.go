package api

import (
	"net/url"
	"strings"
	"testing"
)

func TestPathEscapesValues(t *testing.T) {
	ttl := url.Values{"ttl": {"1 s"}}
	for want, got := range map[string]string{
		"/v1/actors/%7Bkey%7D/a%2Fb/%2E%2E?ttl=1+s": AskActor.At("{key}", "a/b", "..").Query(ttl).Path(),
		"/v1/actors/kv/put?key=..&ttl=1+s":          AskActor.At("kv", "..", "put").Query(ttl).Path(),
		"/v1/states/kv?key=a%2F%2Fb":                GetState.At("kv", "a//b").Path(),
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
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
