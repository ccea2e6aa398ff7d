package server

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/api"
)

// kv import reads what kv export has written: any keys and values.
func TestExportAndImport(t *testing.T) {
	from, to := dev(t), dev(t)
	values := map[string]string{"a": "text", "b/ключ": "\x00\xff", "c\xff": "the key is not UTF-8", "d": ""}
	for key, value := range values {
		if code, _, msgs := from("kv", "put", "--", key, value); code != exitOK {
			t.Fatal(msgs)
		}
	}
	file := filepath.Join(t.TempDir(), "kv.json")
	if code, _, msgs := from("kv", "export", "--output", file); code != exitOK || !strings.Contains(msgs, "4 keys") {
		t.Fatalf("code %d, %s", code, msgs)
	}
	if code, out, msgs := to("kv", "import", file); code != exitOK || !strings.Contains(out, "4 rows") {
		t.Fatalf("code %d, %s%s", code, out, msgs)
	}
	for key, want := range values {
		if code, out, msgs := to("kv", "get", "--", key); code != exitOK || out != want {
			t.Errorf("%q: code %d, %q, want %q; %s", key, code, out, want, msgs)
		}
	}
	if err := os.WriteFile(file, []byte(`{"key":"x","value":"1"}`+"\n"+`{"key":"y"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, _, msgs := to("kv", "import", file); code != exitUsage ||
		!strings.Contains(msgs, `kv.json:2: either "value" or "value_base64" is required`) || !strings.Contains(msgs, "correct the file") {
		t.Errorf("code %d, %s", code, msgs)
	}
	if code, out, _ := to("kv", "get", "x"); code == exitOK {
		t.Errorf("a file with an error has stored %q", out)
	}
}

// Commands list all keys while a member is down. If too few members are left, they fail and do not
// pretend that there are no keys.
func TestKeysAreListedWhileMembersAreDown(t *testing.T) {
	c := chainmailtest.New(t, chainmailtest.Options{Durable: true})
	if _, err := c.Any().KV().Put(context.Background(), "k", []byte("x")); err != nil {
		t.Fatal(err)
	}
	s := api.NewServer(c.Node(0), api.Options{})
	defer s.Close()
	web := httptest.NewServer(s)
	defer web.Close()
	for _, x := range []struct {
		kill, code int
		says       string
	}{{2, exitOK, `"k"`}, {1, exitUnhealthy, "too few of their replicas have answered"}} {
		c.Kill(x.kill)
		for _, args := range [][]string{{"actors", "list", "kv", "--format", "json"}, {"kv", "export"}} {
			wait := "1m"
			if x.code != exitOK {
				wait = "1s"
			}
			code, out := ask(t, append(args, "--timeout", wait, "--http-addr", web.URL)...)
			for end := time.Now().Add(time.Minute); code != exitOK && !strings.Contains(out, x.says) && time.Now().Before(end); {
				code, out = ask(t, append(args, "--timeout", wait, "--http-addr", web.URL)...) // the reason may have come too late
			}
			if code != x.code || !strings.Contains(out, x.says) {
				t.Errorf("%v after member %d was killed: code %d, %s", args, x.kill, code, out)
			}
		}
	}
}

func TestNegativeNumbers(t *testing.T) {
	cluster := dev(t)
	for _, x := range []struct {
		args, says string
		code       int
	}{
		{"counter add k -5", "-5\n", exitOK},
		{"counter add k -- -5", "-10\n", exitOK},
		{"counter add --format ndjson k -5", `{"sum":-15}`, exitOK},
		{"counter add k -5 --format json", "write all flags first, then --", exitUsage},
		{"actors list counter --prefix -1", "KEY", exitOK},
		{"actors list counter --limit -1", "must not be negative", exitUsage},
		{"workflow list --limit -1", "must not be negative", exitUsage},
	} {
		if code, out, msgs := cluster(strings.Fields(x.args)...); code != x.code || !strings.Contains(out+msgs, x.says) {
			t.Errorf("%s: code %d, %s%s", x.args, code, out, msgs)
		}
	}
}

// The value of a flag stays as it is, even if it looks like a flag with one dash.
func TestValueWithDash(t *testing.T) {
	cluster := dev(t)
	if code, _, msgs := cluster("kv", "put", "--", "-tmp1", "v"); code != exitOK {
		t.Fatal(msgs)
	}
	for _, flag := range []string{"--prefix", "-prefix"} {
		if _, out, msgs := cluster("kv", "export", flag, "-tmp"); !strings.Contains(out, "-tmp1") {
			t.Errorf("%s: %s%s", flag, out, msgs)
		}
	}
}

// During a rollout, a member with the old program would report that no key is old.
func TestOldKeysAreNotListedDuringRollout(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"rollouts": [{"type": "house", "version": 1, "behind": ["m1"]}], "items": []}`)
	}))
	defer web.Close()
	for typ, want := range map[string]int{"house": exitConflict, "kv": exitOK} {
		var out bytes.Buffer
		args := []string{"actors", "list", typ, "--old", "--http-addr", web.URL}
		if got := newCLI("cluster", Program{}, nil, &out, &out).run(t.Context(), args); got != want {
			t.Errorf("%s: got exit code %d, want %d:\n%s", typ, got, want, &out)
		}
	}
}
