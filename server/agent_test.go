package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/client"
	"chainmail/client/remote"
	"chainmail/internal/api"
	"chainmail/internal/pki"
	"chainmail/internal/pki/certs"
	"chainmail/internal/test/testenv"
	"chainmail/server/internal/config"
)

// lines collects the log of a running agent.
type lines struct {
	mu   sync.Mutex
	text strings.Builder
	more chan struct{} // closed at the next line
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.more)
	l.more = make(chan struct{})
	return l.text.Write(b)
}

// wait waits until a pattern matches the log, and returns the match and its groups.
func (l *lines) wait(t *testing.T, pattern string) []string {
	t.Helper()
	late := time.After(time.Minute)
	for {
		l.mu.Lock()
		text, more := l.text.String(), l.more
		l.mu.Unlock()
		if found := regexp.MustCompile(pattern).FindStringSubmatch(text); found != nil {
			return found
		}
		select {
		case <-more:
		case <-late:
			t.Fatalf("the log has no %q:\n%s", pattern, text)
		}
	}
}

// agentOf runs an agent on loopback with additional lines of configuration. It returns the address
// of its API, and its log.
func agentOf(t *testing.T, config string) (addr string, log *lines) {
	t.Helper()
	return agentIn(t, t.TempDir(), config)
}

// agentIn is like agentOf. The agent also reads other files with configuration in a directory.
func agentIn(t *testing.T, dir, config string) (addr string, log *lines) {
	t.Helper()
	path := filepath.Join(dir, "config.hcl")
	config += "\nnode_id = \"a\"\ndata_dir = \"\"\nbind_addr = \"127.0.0.1\"\n" +
		"ports {\n  http = 0\n  cluster = 0\n}\nstore {\n  backend = \"memory\"\n}\n" +
		"server {\n  bootstrap_expect = 1\n}\nring {\n  replicas = 1\n}\n" +
		"raft {\n  performance_multiplier = 0.1\n}\nmembership {\n  leave_on_terminate = \"false\"\n}\n"
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	log = &lines{more: make(chan struct{})}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if code := run(ctx, []string{"agent", "--config", dir}, nil, log, log); code != exitOK {
			t.Errorf("the agent ends with code %d", code)
		}
	}()
	t.Cleanup(func() { stop(); <-ended })
	return log.wait(t, ` http=(\S+)`)[1], log
}

// ask runs a command against an agent, and returns its exit code and everything that it printed.
func ask(t *testing.T, args ...string) (int, string) {
	var out bytes.Buffer
	code := run(t.Context(), args, nil, &out, &out)
	return code, out.String()
}

// secured is an agent of the cluster prod with certificates.
type secured struct {
	t         *testing.T
	addr, dir string
	member    certs.Pair
}

// agentWithTLS runs an agent with certificates.
func agentWithTLS(t *testing.T, config string) *secured {
	t.Helper()
	s := &secured{t: t, dir: t.TempDir()}
	if _, err := certs.CreateCA(s.dir, time.Hour); err != nil {
		t.Fatal(err)
	}
	s.member = s.create("prod", "member", "a")
	s.addr, _ = agentOf(t, config+"cluster_name = \"prod\"\ntls {\n  ca_file = \""+certs.CA(s.dir).Cert+"\"\n"+
		"  cert_file = \""+s.member.Cert+"\"\n  key_file = \""+s.member.Key+"\"\n}")
	return s
}

func (s *secured) create(cluster, role, id string) certs.Pair {
	s.t.Helper()
	p, err := certs.Create(s.dir, s.dir, certs.Request{Cluster: cluster, Role: role, ID: id, Lifetime: time.Minute * 30})
	if err != nil {
		s.t.Fatal(err)
	}
	return p
}

// ask runs a command with a certificate.
func (s *secured) ask(p certs.Pair, args ...string) (int, string) {
	flags := []string{"--http-addr", s.addr, "--ca-file", certs.CA(s.dir).Cert, "--cert-file", p.Cert, "--key-file", p.Key}
	return ask(s.t, append(flags, args...)...)
}

// With a token file, the rights of a certificate are those that the file gives it.
func TestTokenFileNamesCertificates(t *testing.T) {
	file := filepath.Join(t.TempDir(), "tokens")
	const grants = "operate certificate:admin/boss\nask kv.* certificate:client/app\nread certificate:client/view\n"
	if err := os.WriteFile(file, []byte(grants), 0o600); err != nil {
		t.Fatal(err)
	}
	a := agentWithTLS(t, "acl {\n  token_file = \""+file+"\"\n}\n")
	boss, app, view := a.create("prod", "admin", "boss"), a.create("prod", "client", "app"), a.create("prod", "client", "view")
	for _, x := range []struct {
		who  certs.Pair
		code int
		says string
		args []string
	}{
		{boss, exitOK, "", []string{"status", "--wait-ready", "--timeout", "1m"}},
		{app, exitOK, "", []string{"kv", "put", "k", "v"}},
		{app, exitFailed, `the permission "ask counter.add"`, []string{"counter", "add", "c"}},
		{app, exitFailed, `needs the "read" right`, []string{"members"}},
		{view, exitOK, "v", []string{"kv", "get", "k"}},
		{view, exitFailed, `the permission "ask kv.put"`, []string{"kv", "put", "k", "w"}},
		{a.create("prod", "admin", "other"), exitFailed, "a line for certificate:admin/other in the token file", []string{"members"}},
		{a.create("test", "admin", "stranger"), exitFailed, "needs a token", []string{"members"}},
	} {
		if code, out := a.ask(x.who, x.args...); code != x.code || !strings.Contains(out, x.says) {
			t.Errorf("%s, %v: code %d, %s", filepath.Base(x.who.Cert), x.args, code, out)
		}
	}
}

// Without a token file, the rights of a caller depend on the role and the cluster name in its
// certificate.
func TestCertificatesDecide(t *testing.T) {
	a := agentWithTLS(t, "")
	admin, client, other := a.create("prod", "admin", "boss"), a.create("prod", "client", "app"), a.create("test", "admin", "stranger")
	for _, x := range []struct {
		who  certs.Pair
		code int
		says string
		args []string
	}{
		{admin, exitOK, "", []string{"status", "--wait-ready", "--timeout", "1m"}},
		{admin, exitOK, "1MiB/s", []string{"limits", "--rate", "1MiB"}},
		{client, exitOK, "", []string{"kv", "put", "k", "v"}},
		{client, exitOK, "v", []string{"kv", "get", "k"}},
		{client, exitOK, "1MiB/s", []string{"limits"}},
		{client, exitFailed, `needs the "operate" right`, []string{"limits", "--rate", "2MiB"}},
		{client, exitFailed, `needs the "operate" right`, []string{"leave", "--yes"}},
		{other, exitFailed, "needs a certificate for chainmail://prod/", []string{"kv", "get", "k"}},
		{other, exitFailed, "needs a certificate for chainmail://prod/", []string{"kv", "put", "k", "w"}},
		{a.member, exitOK, "v", []string{"kv", "get", "k"}},
	} {
		if code, out := a.ask(x.who, x.args...); code != x.code || !strings.Contains(out, x.says) {
			t.Errorf("%s, %v: code %d, %s", filepath.Base(x.who.Cert), x.args, code, out)
		}
	}
	if code, out := ask(t, "--http-addr", a.addr, "--ca-file", certs.CA(a.dir).Cert, "kv", "get", "k"); code == exitOK {
		t.Errorf("without a certificate: %s", out)
	}
	for _, args := range [][]string{{"status"}, {"kv", "put", "k", "w"}, {"events"}} {
		code, out := ask(t, append([]string{"--http-addr", a.addr}, args...)...)
		if code != exitFailed || !strings.Contains(out, "uses TLS") || !strings.Contains(out, "--ca-file, --cert-file and --key-file") {
			t.Errorf("%v without TLS: code %d, %s", args, code, out)
		}
	}
}

// Tokens can be changed without a restart. An invalid file changes nothing. The file may have the
// hash of a token, which is not a token itself.
func TestTokensAreReadAgain(t *testing.T) {
	const first, second = "first-operate-token-of-32-characters", "second-operate-token-of-32-characters"
	file := filepath.Join(t.TempDir(), "tokens")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("operate " + first)
	addr, log := agentOf(t, "acl {\n  token_file = \""+file+"\"\n}")
	valid := func(good, bad string) {
		t.Helper()
		if code, out := ask(t, "--http-addr", addr, "--token", good, "members"); code != exitOK {
			t.Errorf("with %s: code %d, %s", good, code, out)
		}
		if code, out := ask(t, "--http-addr", addr, "--token", bad, "members"); code != exitFailed ||
			!strings.Contains(out, "the token is not valid") {
			t.Errorf("with %s: code %d, %s", bad, code, out)
		}
	}
	valid(first, second)
	hash := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(second)))
	write("operate " + hash)
	log.wait(t, "token file read again")
	valid(second, first)
	valid(second, hash)
	write("operate " + first + "\nwrite " + first)
	log.wait(t, "old tokens stay valid.*tokens:2: ")
	valid(second, first)
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil { // the agent has read the file again, so it already handles signals
		t.Fatal(err)
	}
	log.wait(t, "(?s)tokens:2: .*tokens:2: ")
	valid(second, first)
}

// Permissions hold for the API and for clients at the cluster port, and change without a restart.
func TestPermissionsAreReadAgain(t *testing.T) {
	const admin, app = "an-operate-token-of-32-characters", "an-application-token-of-32-characters"
	file := filepath.Join(t.TempDir(), "tokens")
	grant := func(what string) {
		if err := os.WriteFile(file, []byte("operate "+admin+"\nask "+what+" "+app), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	grant("kv.*")
	addr, log := agentOf(t, "acl {\n  token_file = \""+file+"\"\n}")
	if code, out := ask(t, "--http-addr", addr, "--token", admin, "status", "--wait-ready", "--timeout", "1m"); code != exitOK {
		t.Fatal(out)
	}
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	x, err := client.Dial(ctx, client.Config{Members: []string{log.wait(t, `member is running.* cluster=(\S+)`)[1]}, Token: app})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	c := api.NewClient([]string{addr}, app, nil)
	defer c.Close()
	check := func(kv, counter bool) {
		t.Helper()
		_, put := x.KV().Put(ctx, "k", nil)
		_, add := x.Counter().Add(ctx, "k", 1)
		_, putHTTP := c.Put(ctx, "k", nil)
		_, addHTTP := c.Add(ctx, "k", 1)
		for _, x := range []struct {
			err     error
			may     bool
			missing string
		}{{put, kv, "ask kv.put"}, {add, counter, "ask counter.add"}, {putHTTP, kv, "ask kv.put"}, {addHTTP, counter, "ask counter.add"}} {
			if x.may != (x.err == nil) || !x.may && !strings.Contains(x.err.Error(), x.missing) {
				t.Errorf("%s is allowed: %t; %v", x.missing, x.may, x.err)
			}
		}
	}
	check(true, false)
	grant("counter.add")
	log.wait(t, "token file read again")
	check(false, true)
	grant("countr.*")
	log.wait(t, `line of the token file has no effect.*ask countr.*its actor types are .*counter`)
	check(false, false)
}

// Every limit in the configuration is in the metrics. SIGHUP applies new ones, and an invalid one
// changes nothing.
func TestLimitsAreReadAgain(t *testing.T) {
	dir := t.TempDir()
	addr, log := agentIn(t, dir, "")
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP) // the agent may not handle them yet, and the test must survive that
	defer signal.Stop(signals)
	limits := func() map[string]int {
		resp, err := http.Get("http://" + addr + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		out := map[string]int{}
		limit := regexp.MustCompile(`(?m)^chainmail_(?:limit\{limit="(\w+)"\}|http_limit) (\S+)$`)
		for _, m := range limit.FindAllStringSubmatch(string(text), -1) {
			v, err := strconv.ParseFloat(m[2], 64)
			if err != nil {
				t.Fatal(err)
			}
			out[cmp.Or(m[1], "http_connections")] = int(v)
		}
		return out
	}
	// reload applies limits from a file until that has the wanted effect.
	reload := func(lines string, done func() bool) {
		t.Helper()
		// The agent may still be reading for an earlier signal, so it must never find the file empty.
		whole := filepath.Join(t.TempDir(), "limits.hcl")
		if err := os.WriteFile(whole, []byte("limits {\n"+lines+"}\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(whole, filepath.Join(dir, "limits.hcl")); err != nil {
			t.Fatal(err)
		}
		for end := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("limits stay %v with\n%s", limits(), lines)
			}
			if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
				t.Fatal(err)
			}
		}
	}
	want, lines := limits(), ""
	want["memory"] = 64 << 30 // its default depends on the cgroup, and a small one lowers other limits
	_, block, _ := strings.Cut(config.Example(config.Default()), "\nlimits {")
	keys := regexp.MustCompile(`(?m)^  (\w+) += ("?)`).FindAllStringSubmatch(block, -1)
	for _, k := range keys {
		if want[k[1]] == 0 {
			t.Errorf("the metrics lack %s: %v", k[1], want)
		}
		want[k[1]]++
		lines += fmt.Sprintf("%s = %s%d%[2]s\n", k[1], k[2], want[k[1]])
	}
	if len(want) != len(keys) {
		t.Errorf("the metrics have %v, but the configuration %v", want, keys)
	}
	says := func(words string) bool {
		log.mu.Lock()
		defer log.mu.Unlock()
		return strings.Contains(log.text.String(), words)
	}
	reload(lines, func() bool {
		return maps.Equal(limits(), want) && says(fmt.Sprintf(" client_calls=%d", want["client_calls"]))
	})
	reload(lines+"}\nzone = \"z\"\ntransfer {\n", func() bool { return says("settings=zone") })
	reload("client_calls = 0\n", func() bool { return says("limits.client_calls is 0") })
	if have := limits(); !maps.Equal(have, want) {
		t.Errorf("an invalid limit changes them to %v", have)
	}
}

// The API uses a new CA and a new certificate without a restart. A certificate without its key
// changes nothing.
func TestCertificatesAreReadAgain(t *testing.T) {
	live := t.TempDir()
	var admins [2]certs.Pair
	var dirs [2]string
	for i := range dirs {
		dirs[i] = t.TempDir()
		if _, err := certs.CreateCA(dirs[i], time.Hour); err != nil {
			t.Fatal(err)
		}
		for _, r := range []certs.Request{{Cluster: "default", Role: "member", ID: "a"}, {Cluster: "default", Role: "admin", ID: "boss"}} {
			r.Lifetime = time.Minute * 30
			p, err := certs.Create(dirs[i], dirs[i], r)
			if err != nil {
				t.Fatal(err)
			}
			admins[i] = p // the admin's, because it is created last
		}
	}
	install := func(i int, names ...string) {
		for _, name := range names {
			b, err := os.ReadFile(filepath.Join(dirs[i], name))
			if err == nil {
				err = os.WriteFile(filepath.Join(live, name), b, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	install(0, "ca.pem", "a.pem", "a-key.pem")
	addr, log := agentOf(t, fmt.Sprintf("tls {\n  ca_file = %q\n  cert_file = %q\n  key_file = %q\n}",
		filepath.Join(live, "ca.pem"), filepath.Join(live, "a.pem"), filepath.Join(live, "a-key.pem")))
	valid := func(good int) {
		t.Helper()
		for i, p := range admins {
			code, out := ask(t, "--http-addr", addr, "--ca-file", certs.CA(dirs[i]).Cert, "--cert-file", p.Cert,
				"--key-file", p.Key, "members")
			if (code == exitOK) != (i == good) {
				t.Errorf("with the certificate of CA %d: code %d, %s", i, code, out)
			}
		}
	}
	valid(0)
	install(1, "a.pem") // its key is installed below
	valid(0)
	log.wait(t, "stays in use")
	install(1, "a-key.pem", "ca.pem")
	valid(1)
}

func TestStreamsEndWhenTheirCAIsDropped(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	issue := func(role, id string) (ca []byte, _ certs.Pair) {
		dir := t.TempDir()
		_, notCreated := certs.CreateCA(dir, time.Hour)
		ca, notRead := os.ReadFile(certs.CA(dir).Cert)
		p, err := certs.Create(dir, dir, certs.Request{Cluster: "default", Role: role, ID: id, Lifetime: time.Hour / 2})
		if err := errors.Join(notCreated, notRead, err); err != nil {
			t.Fatal(err)
		}
		return ca, p
	}
	kept, own := issue("member", "a")
	leaked, thief := issue("client", "thief")
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(caFile, slices.Concat(kept, leaked), 0o600); err != nil {
		t.Fatal(err)
	}
	addr, _ := agentOf(t, fmt.Sprintf("tls {\n  ca_file = %q\n  cert_file = %q\n  key_file = %q\n}", caFile, own.Cert, own.Key))
	pair, err := tls.LoadX509KeyPair(thief.Cert, thief.Key)
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
	config.RootCAs.AppendCertsFromPEM(kept)
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: time.Minute}
	defer web.CloseIdleConnections()
	get := func(path string, want int) *http.Response {
		t.Helper()
		answer, err := web.Get("https://" + strings.TrimPrefix(addr, "https://") + path)
		if err != nil || answer.StatusCode != want {
			t.Fatalf("%s: got %v, %v, want the status %d", path, answer, err, want)
		}
		return answer
	}
	drain := func(answer *http.Response) {
		t.Helper()
		_, err := io.Copy(io.Discard, answer.Body)
		if err := errors.Join(err, answer.Body.Close()); err != nil {
			t.Error(err)
		}
	}
	watch := get("/v1/watch/kv/k", http.StatusOK)
	drain(get("/v1/placement", http.StatusOK)) // leaves an idle connection
	if err := os.WriteFile(caFile, kept, 0o600); err != nil {
		t.Fatal(err)
	}
	drain(watch)
	refusal := get("/v1/placement", http.StatusUnauthorized)
	drain(refusal)
	if !refusal.Close {
		t.Error("the connection stays open, so the caller could not present a renewed certificate")
	}
}

// The API keeps its certificate if the files are replaced by those of another member.
func TestAPIKeepsItsCertificate(t *testing.T) {
	a := agentWithTLS(t, "")
	admin, other := a.create("prod", "admin", "boss"), a.create("prod", "member", "b")
	if err := errors.Join(os.Rename(other.Cert, a.member.Cert), os.Rename(other.Key, a.member.Key)); err != nil {
		t.Fatal(err)
	}
	files := pki.Files{CA: certs.CA(a.dir).Cert, Cert: admin.Cert, Key: admin.Key}
	mine, err := pki.Load(files, nil, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	conn, err := tls.Dial("tcp", a.addr, &tls.Config{RootCAs: mine.Roots(), Certificates: []tls.Certificate{*mine.Certificate()}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if id := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; id != "a" {
		t.Errorf("the API of member a shows the certificate of %s", id)
	}
}

// On SIGHUP a member reloads the log level and the transfer limits, unless they are invalid.
func TestTransferLimitsAreReadAgain(t *testing.T) {
	dir := t.TempDir()
	addr, log := agentIn(t, dir, "")
	if code, out := ask(t, "status", "--wait-ready", "--timeout", "1m", "--http-addr", addr); code != exitOK {
		t.Fatal(out)
	}
	for _, x := range []struct{ rate, logged string }{
		{"7MiB", "log_level=debug"}, {"fast", "configuration is not applied"},
	} {
		text := fmt.Sprintf("log_level = \"debug\"\ntransfer {\n  rate_limit = %q\n}\n", x.rate)
		if err := os.WriteFile(filepath.Join(dir, "more.hcl"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		log.wait(t, x.logged)
		if _, out := ask(t, "limits", "--http-addr", addr); !strings.Contains(out, "7MiB") {
			t.Errorf("after rate_limit = %q: got %q, want 7MiB", x.rate, out)
		}
	}
}

// Commands send the token of --token or CLUSTER_TOKEN. A read token cannot change anything.
func TestTokensLimitCommands(t *testing.T) {
	reader := strings.Repeat("r", 32)
	operator := strings.Repeat("o", 32)
	file := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(file, []byte("read "+reader+"\noperate "+operator), 0o600); err != nil {
		t.Fatal(err)
	}
	addr, _ := agentOf(t, fmt.Sprintf("acl {\n  token_file = %q\n}", file))
	for _, x := range []struct {
		token, command string
		code           int
		want           string
	}{
		{"", "members", exitFailed, "unauthorized"},
		{"wrong", "members", exitFailed, "unauthorized"},
		{reader, "status --wait-ready", exitOK, "leader"},
		{reader, "limits --rate 1MiB", exitFailed, "forbidden"},
		{reader, "limits --rate 1MiB --token " + operator, exitOK, "1MiB"},
	} {
		t.Setenv("CLUSTER_TOKEN", x.token)
		code, out := ask(t, strings.Fields(x.command+" --timeout 1m --http-addr "+addr)...)
		if code != x.code || !strings.Contains(out, x.want) {
			t.Errorf("%s with CLUSTER_TOKEN=%s: got %d %q, want %d %q", x.command, x.token, code, out, x.code, x.want)
		}
	}
}

// Package remote takes the certificates from the same variables as the command.
func TestRemoteCoordinatorUsesCertificates(t *testing.T) {
	s := agentWithTLS(t, "")
	t.Setenv("CLUSTER_HTTP_ADDR", s.addr)
	t.Setenv("CLUSTER_CA_FILE", certs.CA(s.dir).Cert)
	if _, err := remote.Dial(t.Context(), remote.ConfigFromEnv()); err == nil {
		t.Error("Dial succeeds without a certificate")
	}
	boss := s.create("prod", "admin", "boss")
	t.Setenv("CLUSTER_CERT_FILE", boss.Cert)
	t.Setenv("CLUSTER_KEY_FILE", boss.Key)
	co, err := remote.Dial(t.Context(), remote.ConfigFromEnv())
	if err != nil {
		t.Fatal(err)
	}
	defer co.Close()
	if err := co.DisableBalancer(t.Context()); err != nil {
		t.Error(err)
	}
}
