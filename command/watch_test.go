package command

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestWatchKey checks that the command shows changes, continues at the same place when a stream
// breaks off, and ends when the history is compacted.
func TestWatchKey(t *testing.T) {
	asked := ""
	h := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from := r.URL.Query().Get("from")
		asked += r.URL.EscapedPath() + " " + from + ";"
		switch from {
		case "1.1.1@a":
			w.Write([]byte("id: 1.1.2@a\ndata: {\"key\":\"a/b\",\"token\":\"1.1.2@a\",\"value\":{\"value\":\"x\"}}\n\n"))
		case "1.1.2@a":
			w.Write([]byte("id: 1.1.3@a\ndata: {\"key\":\"a/b\",\"token\":\"1.1.3@a\",\"value\":null}\n\n" +
				"event: problem\ndata: {\"code\":\"compacted\",\"detail\":\"too late\"}\n\n"))
		}
	}))
	defer h.Close()
	code, out := ask(t, "watch", "kv", "a/b", "--from", "1.1.1@a", "--http-addr", h.URL)
	if code != exitFailed || !strings.HasPrefix(out, "1.1.2@a  {\"value\":\"x\"}\n1.1.3@a  null\n") || !strings.Contains(out, "too late") {
		t.Errorf("code %d, %s", code, out)
	}
	if want := "/v1/watch/kv/a%2Fb 1.1.1@a;/v1/watch/kv/a%2Fb 1.1.2@a;"; asked != want {
		t.Errorf("it asked for %s, not %s", asked, want)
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
		{"watch", "kv"}, {"watch", "kv", "a", "--prefix", "a"}, {"watch", "kv", "--prefix", "a", "--from", "1"},
	} {
		if code, out := ask(t, args...); code != exitUsage {
			t.Errorf("%v: code %d, %s", args, code, out)
		}
	}
}
