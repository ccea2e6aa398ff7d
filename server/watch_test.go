package server

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestWatchKey checks that the command shows changes, continues when a stream breaks off, and ends
// with an error that is final.
func TestWatchKey(t *testing.T) {
	streams := []string{
		"data: {\"key\":\"a/b\",\"value\":{\"value\":\"x\"}}\n\nevent: progress\ndata:\n\n",
		"data: {\"key\":\"a/b\",\"value\":null}\n\n" +
			"event: problem\ndata: {\"code\":\"rejected\",\"detail\":\"no more\"}\n\n",
	}
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.RequestURI != "/v1/watch/kv/a%2Fb" {
			t.Errorf("it asked for %s", r.RequestURI)
		}
		w.Write([]byte(streams[0]))
		streams = streams[1:]
	}))
	defer h.Close()
	code, out := ask(t, "watch", "kv", "a/b", "--http-addr", h.URL)
	const want = "a/b  {\"value\":\"x\"}\na/b  null\n"
	if code != exitFailed || !strings.HasPrefix(out, want) || !strings.Contains(out, "no more") {
		t.Errorf("code %d, %s", code, out)
	}
}

// TestWatchPrefix checks that the command shows which key has changed, also one that was deleted while the
// connection was broken, and that it needs a key or a prefix.
func TestWatchPrefix(t *testing.T) {
	streams := []string{"data: {\"key\":\"user/a\",\"value\":1}\n\ndata: {\"key\":\"user/b\",\"value\":2}\n\nevent: progress\ndata:\n\n",
		"data: {\"key\":\"user/b\",\"value\":3}\n\nevent: progress\ndata:\n\nevent: problem\ndata: {\"code\":\"rejected\"}\n\n"}
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/watch/kv" || r.URL.Query().Get("prefix") != "user/" {
			t.Errorf("it asked for %s", r.URL)
		}
		w.Write([]byte(streams[0]))
		streams = streams[1:]
	}))
	defer h.Close()
	_, out := ask(t, "watch", "kv", "--prefix", "user/", "--http-addr", h.URL)
	if !strings.HasPrefix(out, "user/a  1\nuser/b  2\nuser/b  3\nuser/a  null\n") {
		t.Error(out)
	}
	for _, args := range [][]string{
		{"watch", "kv"}, {"watch", "kv", "a", "--prefix", "a"},
	} {
		if code, out := ask(t, args...); code != exitUsage {
			t.Errorf("%v: code %d, %s", args, code, out)
		}
	}
}
