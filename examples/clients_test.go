package examples

import (
	"cmp"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// certificates creates certificates for a member and a client. It returns their directory, and the
// variables with which clients use them.
func certificates(t *testing.T, program string) (dir string, env []string) {
	t.Helper()
	dir = t.TempDir()
	for _, args := range []string{"tls ca", "tls cert dev", "tls cert me --role client"} {
		cmd := exec.Command(program, strings.Fields(args)...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", args, err, out)
		}
	}
	return dir, []string{"CLUSTER_CA_FILE=" + dir + "/ca.pem", "CLUSTER_CERT_FILE=" + dir + "/me.pem",
		"CLUSTER_KEY_FILE=" + dir + "/me-key.pem"}
}

// member starts a cluster of one member and waits until it is ready. env has the variables that
// clients need.
func member(t *testing.T, program string, s process.Settings, env ...string) *process.Member {
	t.Helper()
	s.Store, s.Expect, s.Extra = cmp.Or(s.Store, "memory"), 1, s.Extra+"ring {\n  replicas = 1\n}\n"
	m, err := process.New(program, t.TempDir(), "dev", s)
	if err == nil {
		err = m.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Stop(waitTimeout) })
	cmd := exec.Command(program, "status", "--wait-ready", "--timeout", waitTimeout.String(), "--http-addr", m.HTTP)
	cmd.Env = append(os.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s\nthe member said:\n%s", err, out, m.Tail(20))
	}
	return m
}

// lossy passes requests on to a member, and loses the first answer to a call of a counter.
type lossy struct {
	to *httputil.ReverseProxy

	mu   sync.Mutex
	adds []http.Header // of the calls of counters
}

func (l *lossy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost || !strings.HasPrefix(r.URL.Path, "/v1/actors/counter/") {
		l.to.ServeHTTP(w, r)
		return
	}
	l.mu.Lock()
	l.adds = append(l.adds, r.Header.Clone())
	first := len(l.adds) == 1
	l.mu.Unlock()
	if first {
		l.to.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler) // closes the connection
	}
	l.to.ServeHTTP(w, r)
}

// python runs the Python client against a member that adds to a counter, but whose answer is lost.
func python(t *testing.T, program string) {
	testenv.Program(t, "python3")
	m := member(t, program, process.Settings{})
	between := &lossy{to: httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: m.HTTP})}
	s := httptest.NewServer(between)
	t.Cleanup(s.Close)
	readme, err := os.ReadFile("python/README.md")
	if err != nil {
		t.Fatal(err)
	}
	certs, secure := certificates(t, program)
	secure = append(secure, "CLUSTER_HTTP_ADDR="+member(t, program, process.Settings{Certs: certs}, secure...).HTTP)
	for _, env := range [][]string{{"CLUSTER_HTTP_ADDR=" + strings.TrimPrefix(s.URL, "http://")}, secure} {
		cmd := exec.CommandContext(t.Context(), "python3", "python/client.py")
		cmd.WaitDelay = time.Second
		cmd.Env = append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		if want := howPrint.FindSubmatch(readme); err != nil || want == nil || string(out) != string(want[1]) {
			t.Errorf("with %v: %v: it printed\n%s\nits README has\n%s", env, err, out, want)
		}
	}
	if len(between.adds) != 2 || between.adds[0].Get("Idempotency-Key") != between.adds[1].Get("Idempotency-Key") {
		t.Errorf("the counter was called with %v", between.adds)
	}
}

// The Python client leaves a member that answers, but cannot serve the key. Its events resume at another.
func TestPythonAsksAnotherMember(t *testing.T) {
	testenv.Program(t, "python3")
	answers := func(status int, body string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			w.Write([]byte(body))
		}))
		t.Cleanup(s.Close)
		return strings.TrimPrefix(s.URL, "http://")
	}
	const script = `import client, sys; print(client.Cluster(sys.argv[1:]).call("t", "k", "m", 1))`
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "-c", script,
		answers(503, `{"code": "unavailable", "detail": "it is cut off"}`),
		answers(503, `{"code": "closed", "detail": "it is closing"}`),
		answers(502, "<html>Bad Gateway</html>"),
		answers(200, "7"))
	cmd.Dir = "python"
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "7\n" {
		t.Errorf("%v: %s", err, out)
	}

	const (
		follow = `import client, sys; e = client.Cluster(sys.argv[1:]).events(); print(next(e)["text"], next(e)["text"])`
		first  = `data: {"at": "2026-01-01T00:00:01Z", "text": "first"}` + "\n\n"
		second = `data: {"at": "2026-01-01T00:00:01.5Z", "text": "second"}` + "\n\n"
	)
	cmd = exec.CommandContext(t.Context(), "python3", "-B", "-c", follow,
		answers(502, ""), answers(200, first+second[:20]), answers(200, first+second))
	cmd.Dir = "python"
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "first second\n" {
		t.Errorf("events: %v: %s", err, out)
	}
}
