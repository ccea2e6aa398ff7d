package server

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// pipe runs a command with a standard input, and returns its exit code, its output and its messages.
func (s *scene) pipe(stdin, line string) (code int, stdout, stderr string) {
	var out, msgs strings.Builder
	c := cliOver(s, &out, &msgs)
	c.stdin.Reader = strings.NewReader(stdin)
	code = c.run(s.t.Context(), append([]string{"--http-addr", " inside://localhost"}, strings.Fields(line)...))
	return code, out.String(), msgs.String()
}

func TestInputAsPeopleTypeIt(t *testing.T) {
	t.Chdir(t.TempDir())
	inScene(t, 1, func(t *testing.T, s *scene) {
		for _, x := range []struct {
			stdin, line string
			code        int
			says        string
		}{
			{"Cities\rID;Name\r7 ;Köln\r", "kv import - --key id", exitOK, "standard input: the header is in line 2"},
			{"id,name\n8,Oslo\n7\n", "kv import - --key id", exitUsage, "standard input:3: the row has too few cells"},
			{"", "kv export --output -", exitOK, `{"key":"7","value":"{\"id\":\"7\",\"name\":\"Köln\"}"}` + "\n1 key"},
			{"\ufeff{\"value\":\"ä\"}\r\n", "actors ask kv k put -", exitOK, "stamp"},
			{"", "kv get k", exitOK, "ä"},
			{strings.Repeat("v", 1<<20+1), "kv put k -", exitFailed, "the value exceeds"},
			{"\xff\xfe{\x00}\x00", "change apply - --yes", exitUsage, "changes nothing"},
			{"", "kv put k v --ttl 7d", exitOK, ""},
			{"", "kv put k v --ttl=-1s", exitUsage, "not negative"},
			{"", "counter add c --idempotency-key=", exitUsage, "--idempotency-key is empty"},
			{"", "snapshot save f --type=", exitUsage, "--type is empty"},
			{"", "change plan --members m1,,m3", exitUsage, "--members contains an empty item"},
			{"", "tls ca --dir=~/certs", exitUsage, "has not expanded"},
			{"", "token - read", exitUsage, "name a file"},
			{"", "kv export --prefix=", exitOK, "2 keys"},
			{"", "kv export --output values.csv", exitOK, "values.csv gets JSON Lines"},
			{`{"key":"c","schema":0,"state":{"sum":1}}`, "actors import counter -", exitOK, "1 row"},
			{`{"key":"c","schema":1,"state":{"sum":1}}`, "actors import counter -", exitUsage, `a "schema" of 0`},
		} {
			if code, out, msgs := s.pipe(x.stdin, x.line); code != x.code || !strings.Contains(out+msgs, x.says) {
				t.Errorf("%s: got code %d, want %d and %q:\n%s%s", x.line, code, x.code, x.says, out, msgs)
			}
		}
	})
}

func TestEmptyTypeOrPathIsNamed(t *testing.T) {
	for want, args := range map[string][]string{
		"TYPE is empty":             {"snapshot", "restore", "backups", ""},
		"FILE is empty":             {"actors", "import", "counter", ""},
		"FILE|DESTINATION is empty": {"snapshot", "verify", ""},
	} {
		if code, out := ask(t, args...); code != exitUsage || !strings.Contains(out, want) {
			t.Errorf("%q: got code %d and %s, want %d and %q", args, code, out, exitUsage, want)
		}
	}
}

func TestSnapshotThroughPipes(t *testing.T) {
	t.Chdir(t.TempDir())
	inScene(t, 1, func(t *testing.T, s *scene) {
		s.do("cluster kv put k saved")
		code, saved, msgs := s.pipe("", "snapshot save -")
		if code != exitOK || !strings.Contains(msgs, "KEYS") {
			t.Fatalf("got code %d, want 0 and a summary: %s", code, msgs)
		}
		s.do("cluster kv put k later")
		if code, _, msgs := s.pipe(saved[:len(saved)/2], "snapshot verify -"); code == exitOK {
			t.Errorf("half of a snapshot is accepted: %s", msgs)
		}
		if code, _, msgs := s.pipe(saved, "snapshot restore - --overwrite --yes"); code != exitOK {
			t.Fatalf("got code %d, want 0: %s", code, msgs)
		}
		if got := s.do("cluster kv get k"); got != "saved" {
			t.Errorf("got %q, want saved", got)
		}
	})
}

func TestVariablesNeverSelectData(t *testing.T) {
	t.Setenv("CLUSTER_PREFIX", "staging")
	t.Setenv("CLUSTER_TYPE", "kv")
	t.Setenv("CLUSTER_TTL", "1h")
	t.Setenv("CLUSTER_TOKEN_FILE", "none")
	inScene(t, 1, func(t *testing.T, s *scene) {
		for line, says := range map[string]string{
			"kv export":            "CLUSTER_PREFIX is set",
			"kv export --prefix a": "0 keys",
			"snapshot save -":      "CLUSTER_TYPE is set",
			"actors list kv":       "--prefix is set by CLUSTER_PREFIX",
			"kv put k v":           "--ttl is set by CLUSTER_TTL",
		} {
			if _, _, msgs := s.pipe("", line+" --token-file="); !strings.Contains(msgs, says) {
				t.Errorf("%s: got %q, want %q", line, msgs, says)
			}
		}
	})
}

func TestBodyThatIsNoTextIsRefused(t *testing.T) {
	inScene(t, 1, func(t *testing.T, s *scene) {
		for body, want := range map[string]int{
			"\ufeff{\"value\":\"ä\"}": http.StatusOK,
			"{\"value\":\"\xe4\"}":    http.StatusBadRequest,
			`{"value":"\ud83d"}`:      http.StatusBadRequest,
		} {
			r := httptest.NewRequest(http.MethodPost, "http://localhost/v1/actors/kv/k/put?ttl=7d", strings.NewReader(body))
			if got := serveAPI(s.Node(0), r).StatusCode; got != want {
				t.Errorf("%q: got status %d, want %d", body, got, want)
			}
		}
	})
}
