package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// run runs the program as a client of a cluster. It returns the output, the error output and the
// exit code.
func run(t *testing.T, c *cluster, args ...string) (out, talk string, code int) {
	t.Helper()
	return runProgram(t, binary, c, args...)
}

// runProgram is like run, for another program.
func runProgram(t *testing.T, binary string, c *cluster, args ...string) (out, talk string, code int) {
	t.Helper()
	ctx, done := context.WithTimeout(context.Background(), waitTimeout)
	defer done()
	if c != nil {
		args = append([]string{"--http-addr", strings.Join(c.endpoints(), ",")}, args...)
	}
	cmd := exec.CommandContext(ctx, binary, args...)
	var o, e bytes.Buffer
	cmd.Stdout, cmd.Stderr = &o, &e
	err := cmd.Run()
	var x *exec.ExitError
	if err != nil && !errors.As(err, &x) {
		t.Fatal(err)
	}
	return o.String(), e.String(), cmd.ProcessState.ExitCode()
}

const exitUnhealthy = 4

// errorLines matches the end of every error: what failed, why, and what to run next.
var errorLines = regexp.MustCompile(`(?m)\A(.*\n)*Error: .+\n(Why:   .+\n)?Next:  .+\n\z`)

// expect runs the program and checks its exit code and that it prints words. It returns the output.
func expect(t *testing.T, c *cluster, code int, words string, args ...string) string {
	t.Helper()
	out, talk, got := run(t, c, args...)
	if got != code || !strings.Contains(out+talk, words) {
		t.Errorf("cluster %s: exit code %d, not %d, or it does not say %q:\n%s%s", strings.Join(args, " "), got, code, words, out, talk)
	}
	if code != 0 && !errorLines.MatchString(talk) {
		t.Errorf("cluster %s does not say what failed and what to do next:\n%s", strings.Join(args, " "), talk)
	}
	return out
}

func TestCommandLine(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	d := c.join(1)[0]
	dir := t.TempDir()
	file := func(name, text string) string {
		p := filepath.Join(dir, name)
		if err := os.WriteFile(p, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return p
	}
	for _, x := range []struct {
		code  int
		words string
		args  []string
	}{
		{0, "leader", []string{"status"}},
		{0, "quorum      ok", []string{"health"}},
		{0, `"ready": true`, []string{"status", "--format", "json"}},
		{0, "standby", []string{"members"}},
		{0, "COPIES", []string{"members", "-detailed"}},
		{0, "m3", []string{"ring", "show"}},
		{0, "REPLICAS", []string{"ring", "locate", "kv", "a", "b"}},
		{0, "@", []string{"kv", "put", "a/b c", "hello"}},
		{0, "hello", []string{"kv", "get", "a/b c"}},
		{5, "stamp", []string{"kv", "put", "a/b c", "x", "--expect", ""}},
		{1, "not found", []string{"kv", "get", "nothing"}},
		{0, "true", []string{"kv", "delete", "a/b c"}},
		{0, "false", []string{"kv", "delete", "a/b c"}},
		{0, "7", []string{"counter", "add", "n", "7"}},
		{0, "5", []string{"counter", "add", "n", "--", "-2"}},
		{0, `{"sum":5}`, []string{"counter", "get", "n", "--format", "ndjson"}},
		{1, "do not fit", []string{"counter", "add", "n", "9223372036854775807"}},
		{2, "not a whole number", []string{"counter", "add", "n", "x"}},
		{0, "owner", []string{"actors", "show", "counter", "n"}},
		{0, `{"sum":5}`, []string{"actors", "ask", "counter", "n", "get", "--timeout", "5s"}},
		{1, "no method", []string{"actors", "ask", "kv", "n", "explode"}},
		{0, `"token":1`, []string{"actors", "ask", "lock", "l", "acquire", `{"holder":"a","ttl_ms":60000}`}},
		{1, "lock is held by a", []string{"actors", "ask", "lock", "l", "acquire", `{"holder":"b","ttl_ms":60000}`}},
		{0, `"Holder":"a"`, []string{"actors", "list", "lock"}},
		{0, "1", []string{"actors", "ask", "queue", "q", "push", `{"data":"x"}`}},
		{1, "its methods are acquire, ", []string{"actors", "ask", "lock", "m", "explode"}},
		{1, "counter, cron, kv, lock, queue", []string{"actors", "show", "nope", "k"}},
		{1, "counter, cron, kv, lock, queue", []string{"actors", "list", "nope"}},
		{2, "list TYPE", []string{"actors", "list"}},
		{2, "TYPE KEY METHOD", []string{"actors", "ask", "kv", "n"}},
		{2, "is not JSON", []string{"actors", "ask", "kv", "n", "put", "x"}},
		{2, "from 5 to 100", []string{"limits", "--cpu-percent", "0"}},
		{0, "cpu-percent", []string{"limits", "--rate", "64MiB", "--cpu-percent", "50"}},
		{2, "not a size", []string{"limits", "--rate", "much"}},
		{0, "m1", []string{"events", "--follow=false"}},
		{8, "+m4", []string{"change", "plan", "--add", d.ID, "--detailed-exitcode"}},
		{0, "+m4", []string{"change", "plan", "--replace", "m1=m4"}},
		{4, "no member zz has joined", []string{"change", "plan", "--add", "zz", "--timeout", "1s"}},
		{2, "specify a change", []string{"change", "apply"}},
		{7, "--accept replicas", []string{"change", "apply", "--remove", "m1"}},
		{2, "--yes", []string{"change", "apply", "--remove", "m1", "--accept", "replicas"}},
		{5, "stale", []string{"change", "apply", "--add", d.ID, "--expect-version", "1"}},
		{0, "done", []string{"change", "apply", "--add", d.ID, "--idempotency-key", "k"}},
		{0, "done", []string{"change", "apply", "--add", d.ID, "--idempotency-key", "k"}},
		{0, "kv=2", []string{"change", "plan", "--replicas", "kv=2"}},
		{0, "done", []string{"change", "apply", "--replicas", "kv=2"}},
		{0, "done", []string{"change", "list"}},
		{1, "no change is running", []string{"change", "pause"}},
		{1, "no change is running", []string{"change", "status"}},
		{1, "no change is running", []string{"change", "watch"}},
		{1, "unknown-change", []string{"change", "status", "c-999999"}},
		{1, "1 to 1024", []string{"kv", "put", strings.Repeat("k", 1025), "v"}},
		{2, "unknown command", []string{"frobnicate"}},
		{2, "unknown command", []string{"kv", "frobnicate"}},
		{0, "Available Commands", []string{"kv"}},
		{1, "key is empty", []string{"kv", "put", "", "v"}},
		{2, "unknown flag", []string{"status", "--frob"}},
		{2, "--format", []string{"status", "--format", "xml"}},
		{0, "cluster " + submatches(`(?s)^.*?\n## ([\d.]+)`, readFile(t, "../CHANGELOG.md"))[0] + ",", []string{"version"}},
		{0, "complet", []string{"completion", "bash"}},
		{0, "node_id", []string{"config", "example"}},
		{0, "is valid", []string{"config", "validate", c.members[0].Config()}},
		{0, c.members[0].ID, []string{"config", "show", c.members[0].Config()}},
		{2, "cluster config example", []string{"config", "show", filepath.Join(dir, "none.hcl")}},
		{2, "bad.hcl:2", []string{"config", "validate", file("bad.hcl", "node_id = \"a\"\nfoo = 1\n")}},
		{2, "Did you mean", []string{"agent", "--config", file("bad2.hcl", "node_idd = \"a\"\n")}},
		{2, "no column", []string{"kv", "import", file("a.csv", "a,b\n1,2\n"), "--key", "id"}},
		{2, "b.csv:3", []string{"kv", "import", file("b.csv", "id,b\n1,2\n3\n"), "--key", "id"}},
		{2, "already in line 2", []string{"kv", "import", file("c.csv", "id,b\n1,2\n1,3\n"), "--key", "id"}},
		{2, "key is empty", []string{"kv", "import", file("d.csv", "id,b\n,2\n"), "--key", "id"}},
		{2, "no such file", []string{"kv", "import", filepath.Join(dir, "none.csv"), "--key", "id"}},
		{0, "2 rows", []string{"kv", "import", file("e.csv", "id,b\nr1,2\nr2,\"x\ny\"\n"), "--key", "id"}},
		{0, `"key":"r2"`, []string{"kv", "export", "--prefix", "r"}},
		{2, "ID=HOST:PORT", []string{"bootstrap", "--voter", "m1"}},
	} {
		expect(t, c, x.code, x.words, x.args...)
	}
	first := c.members[0]
	expect(t, nil, 5, "formed", "bootstrap", "--http-addr", first.HTTP,
		"--voter", "m1="+first.Cluster, "--voter", "m2="+c.members[1].Cluster, "--voter", "m3="+c.members[2].Cluster)
	expect(t, nil, 0, "", "bootstrap", "--http-addr", first.HTTP, "--if-needed", "--voter", "m1="+first.Cluster)
	expect(t, nil, 3, "no endpoint", "status", "--http-addr", "127.0.0.1:1")
	if out, _, _ := run(t, c, "kv", "get", "r2"); out != `{"b":"x\ny","id":"r2"}` {
		t.Errorf("the imported row is %s", out)
	}
	plan := expect(t, c, 0, "version", "change", "plan", "--remove", "m4", "--format", "json")
	expect(t, c, 0, "done", "change", "apply", file("plan.json", plan), "--yes")
	expect(t, c, 5, "stale", "change", "apply", file("plan.json", plan), "--yes")
}

func TestLeaveCommand(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 4, process.Settings{})
	c.join(1)
	standby := c.members[4]
	c.awaitReady(standby)
	expect(t, nil, 0, "", "leave", "--yes", "--http-addr", standby.HTTP)
	c.awaitExit(standby)
	m := c.members[3]
	_, talk, code := run(t, nil, "leave", "--yes", "--http-addr", m.HTTP)
	if code != 0 {
		t.Errorf("leave: %d\n%s", code, talk)
	}
	c.awaitExit(m)
	if _, listed := func() (any, bool) { p := c.placement(); return p.Member(m.ID) }(); listed {
		t.Error("leave returned before the member was let go")
	}
}

// Agents with a configuration that cannot work say what is wrong. Each ends by itself or can be
// stopped.
func TestWrongAgents(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(50)
	wrong := func(name string, words string, edit func(m *process.Member, s *process.Settings)) {
		t.Run(name, func(t *testing.T) {
			m := c.newMember()
			s := c.set
			edit(m, &s)
			c.must(m.Configure(s))
			c.must(m.Start())
			c.until(name+" is refused", func(context.Context) (bool, string) {
				return strings.Contains(m.Tail(200), words), m.Tail(5)
			})
			// Some agents look for a cluster until they are stopped. The others have ended with an
			// error, or are about to.
			m.Signal(syscall.SIGTERM)
			m.Wait(waitContext(t))
			c.must(m.Kill())
		})
	}
	const duplicate = "belongs to member m1: each member needs an address of its own"
	wrong("duplicate address", duplicate, func(_ *process.Member, s *process.Settings) {
		s.Extra = fmt.Sprintf("advertise = %q\n", c.members[0].Cluster)
	})
	wrong("another cluster", "another cluster", func(_ *process.Member, s *process.Settings) { s.Extra = "cluster_name = \"other\"\n" })
	wrong("address in use", "address already in use", func(m *process.Member, _ *process.Settings) { m.Cluster = c.members[0].Cluster })
	wrong("http address in use", "address already in use", func(m *process.Member, _ *process.Settings) { m.HTTP = c.members[0].HTTP })
	wrong("short token", "at least 32 characters", func(_ *process.Member, s *process.Settings) {
		file := filepath.Join(c.dir, "tokens")
		c.must(os.WriteFile(file, []byte("operate short\n"), 0o600))
		s.Extra = fmt.Sprintf("acl {\n  token_file = %q\n}\n", file)
	})
	if p := c.placement(); len(p.Members) != 3 {
		t.Errorf("members that were refused are listed: %+v", p.Members)
	}
	for _, r := range c.rows {
		if b, _, err := c.client.Get(waitContext(t), r.Key); err != nil || string(b) != string(r.Value) {
			t.Fatalf("%s is %.40q, %v", r.Key, b, err)
		}
	}
}

// Garbage and half-open connections on both ports do not disturb callers. The member closes such
// connections.
func TestGarbageOnThePorts(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	c.importRows(200)
	c.startLoad()
	m := c.members[1]
	noise := make([]byte, 4096)
	rand.NewChaCha8([32]byte{byte(testenv.Seed(t))}).Read(noise)
	var open []net.Conn
	for i := range 60 {
		for _, addr := range []string{m.Cluster, m.HTTP} {
			conn, err := net.DialTimeout("tcp", addr, time.Second)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			switch i % 3 {
			case 0:
				conn.Write(noise)
			case 1:
				conn.Write(noise[:1])
				open = append(open, conn)
			default:
				open = append(open, conn)
			}
		}
	}
	c.withoutErrors(func() { c.awaitLoad(500) })
	for i, conn := range open { // the member closes silent connections
		conn.SetReadDeadline(time.Now().Add(40 * time.Second))
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("half-open connection %d to %s is still there", i, conn.RemoteAddr())
		}
	}
}
