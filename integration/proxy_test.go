package integration

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/internal/pki/certs"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

const balancePage = "../docs/operate/balance.md"

var proxies = []string{"nginx", "haproxy"}

// defaultProxies has, by program, a configuration that only names the member, and serves it below
// /cluster. The timeouts of HAProxy, which has no defaults for them, are those of Debian.
var defaultProxies = map[string]string{
	"nginx": `server { listen LISTEN; location /cluster/ { proxy_pass http://MEMBER/; } }`,
	"haproxy": `listen members
		mode http
		bind LISTEN
		timeout connect 5s
		timeout client 50s
		timeout server 50s
		http-request replace-path ^/cluster(/.*) \1
		server m1 MEMBER
`,
}

// writeFile creates a file in a new directory, and returns its path.
func writeFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startProxy runs a proxy until the test ends, and returns its URL once a member answers through it.
// In config and in the URL base, LISTEN stands for its address.
func (c *cluster) startProxy(program, config, base string) string {
	c.t.Helper()
	addrs, err := process.Addresses(1)
	c.must(err)
	base = strings.ReplaceAll(base, "LISTEN", addrs[0])
	config = strings.ReplaceAll(config, "LISTEN", addrs[0])
	dir := c.t.TempDir()
	args := []string{"-db", "-f"}
	if program == "nginx" {
		args = []string{"-p", dir, "-e", "stderr", "-c"}
		config = `daemon off; master_process off; pid pid; error_log stderr; events {}
			http { access_log off; client_body_temp_path 1; proxy_temp_path 2; fastcgi_temp_path 3; uwsgi_temp_path 4;
			scgi_temp_path 5; ` + config + "}"
	}
	var log strings.Builder
	cmd := exec.CommandContext(c.t.Context(), testenv.Program(c.t, program), append(args, writeFile(c.t, config))...)
	cmd.Stderr = &log
	c.must(cmd.Start())
	c.t.Cleanup(func() {
		cmd.Wait()
		if c.t.Failed() {
			c.t.Logf("%s said:\n%.2000s", program, &log)
		}
	})
	cl := c.clientOf(base)
	defer cl.Close()
	c.until(program+" serves", func(ctx context.Context) (bool, string) {
		_, err := api.GetPlacement.Call(ctx, cl, nil)
		return err == nil, fmt.Sprint(err)
	})
	return base
}

// securedSettings returns the settings of members as balancePage has them, with TLS and tokens. It skips
// the test if the proxy is not installed.
func securedSettings(t *testing.T, program string) process.Settings {
	t.Helper()
	testenv.Program(t, program)
	dir := t.TempDir()
	expect(t, nil, 0, "", "tls", "ca", "--dir", dir)
	return process.Settings{Store: chainmail.StorePebble, Certs: dir, Token: "the-token-of-the-operator-in-these-tests"}
}

// startDocumentedProxy starts a proxy with the configuration of balancePage, in front of three members.
func (c *cluster) startDocumentedProxy(program string) string {
	c.t.Helper()
	own := filepath.Join(c.set.Certs, c.members[0].ID) // any certificate for this machine will do
	config := strings.NewReplacer(
		"host1:8620", c.members[0].HTTP, "host2:8620", c.members[1].HTTP, "host3:8620", c.members[2].HTTP,
		":443", "LISTEN", "443", "LISTEN", "/etc/cluster/ca.pem", certs.CA(c.set.Certs).Cert,
		"/etc/cluster/balancer.pem", writeFile(c.t, readFile(c.t, own+".pem")+readFile(c.t, own+"-key.pem")),
	).Replace(code(c.t, balancePage, "Settings that help", program))
	return c.startProxy(program, config, "https://LISTEN")
}

// startDefaultProxy starts a proxy with its defaults, in front of the first member.
func (c *cluster) startDefaultProxy(program string) string {
	c.t.Helper()
	return c.startProxy(program, strings.ReplaceAll(defaultProxies[program], "MEMBER", c.members[0].HTTP), "http://LISTEN/cluster")
}

func TestProxyWithItsDefaults(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	for _, program := range proxies {
		t.Run(program, func(t *testing.T) {
			c := startCluster(t, 1, process.Settings{Store: chainmail.StorePebble, Extra: "ring {\n  replicas = 1\n}\n"})
			proxy := c.startDefaultProxy(program)
			cl := c.clientOf(proxy)
			defer cl.Close()
			c.checkKeysThrough(cl)
			c.checkBulkThrough(proxy)
			c.checkStreamsThrough(cl)
		})
	}
}

// checkKeysThrough checks that no key is taken for another one.
func (c *cluster) checkKeysThrough(proxy *api.Client) {
	ctx := waitContext(c.t)
	keys := []string{"a/b", "a//b", "/a/b", "a/b/", "a/./b", "a/../b", "b", ".", "..", "../../counter/b", "a%2Fb", "%", "a?b",
		"a#b", "a+b", "a b", "a;b", `a\b`, "\x00", "\n", "\xff", "ключ", strings.Repeat("%", 1024), strings.Repeat("ä", 512)}
	for _, key := range keys {
		_, err := proxy.Put(ctx, key, []byte(key))
		c.must(err)
	}
	for _, key := range keys {
		for name, cl := range map[string]*api.Client{"the proxy": proxy, "the member": c.client} {
			if got, _, err := cl.Get(ctx, key); err != nil || string(got) != key {
				c.t.Errorf("%.20q at %s: got %.20q, %v", key, name, got, err)
			}
		}
		_, err := proxy.List(ctx, "kv", key, key, 1) // the longest URL
		c.must(err)
		_, err = api.DeleteState.At("kv", key).Call(ctx, proxy, nil)
		c.must(err)
	}
}

// checkBulkThrough imports, saves and restores more than fits in a request, with one value of nearly 1 MiB.
func (c *cluster) checkBulkThrough(proxy string) {
	var rows []byte
	random := rand.NewChaCha8([32]byte{})
	for i := range 2000 {
		value := make([]byte, 1200)
		if i == 0 {
			value = make([]byte, 1000<<10)
		}
		random.Read(value)
		rows = fmt.Appendf(rows, `{"key":"row/%d","value_base64":%q}`+"\n", i, base64.StdEncoding.EncodeToString(value))
	}
	saved := filepath.Join(c.t.TempDir(), "snapshot")
	expect(c.t, nil, 0, "2000 rows", "--http-addr", proxy, "kv", "import", writeFile(c.t, string(rows)))
	expect(c.t, nil, 0, "row/1999", "--http-addr", proxy, "kv", "export")
	expect(c.t, nil, 0, "kv", "--http-addr", proxy, "snapshot", "save", saved)
	expect(c.t, nil, 0, "2000 keys had the same state", "--http-addr", proxy, "snapshot", "restore", saved)
}

// checkStreamsThrough checks that streams deliver single events, also after a restart of the member.
func (c *cluster) checkStreamsThrough(proxy *api.Client) {
	ctx := waitContext(c.t)
	watch, stopWatch := iter.Pull2(proxy.Watch(ctx, "kv", "a//b"))
	defer stopWatch()
	events, stopEvents := iter.Pull2(proxy.Events(ctx, true))
	defer stopEvents()
	putAndWatch := func(value string) {
		_, err := proxy.Put(ctx, "a//b", []byte(value))
		c.must(err)
		for e := (api.Watched{}); !strings.Contains(string(e.Value), value); {
			e, err, _ = watch()
			c.must(err)
		}
	}
	putAndWatch("first")
	_, err, _ := events()
	c.must(err)

	c.restart(c.members[0])
	putAndWatch("second")
	c.awaitReady(c.members...)
	_, err = api.SuspendRemovals.Call(ctx, proxy, nil)
	c.must(err)
	for text := ""; !strings.Contains(text, "suspended"); {
		e, err, _ := events()
		c.must(err)
		text = e.Text
	}
}

// Followers of a log get single entries through nginx, from the API and from an application's route.
// They resume after a restart of the member.
func TestProxyPassesALog(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.Program(t, "nginx")
	t.Parallel()
	public, err := process.Addresses(1)
	if err != nil {
		t.Fatal(err)
	}
	c := startClusterWith(t, build(t, "..", "./examples/chat"), 1, process.Settings{Store: chainmail.StorePebble,
		Extra: fmt.Sprintf("public_addr = %q\nring {\n  replicas = 1\n}\n", public[0])}, nil)
	config := strings.NewReplacer("MEMBER", c.members[0].HTTP, "LISTEN;", "LISTEN; location / { proxy_pass http://"+public[0]+"; }").
		Replace(defaultProxies["nginx"])
	base := c.startProxy("nginx", config, "http://LISTEN/cluster")
	proxy, site := c.clientOf(base), c.clientOf(strings.TrimSuffix(base, "/cluster"))
	defer proxy.Close()
	defer site.Close()

	ctx := waitContext(t)
	next, stop := iter.Pull2(proxy.FollowLog(ctx, "room", "a//b", url.Values{}))
	defer stop()
	cursor := ""
	for _, text := range []string{"first", "second"} {
		body, err := site.Stream(ctx, "/rooms/a%2F%2Fb/posts?after="+cursor)
		c.must(err)
		defer body.Close()
		c.must(proxy.Ask(ctx, "room", "a//b", "say", false, map[string]string{"author": "ada", "text": text}, nil))
		e, err, _ := next()
		c.must(err)
		lines := bufio.NewScanner(body)
		for lines.Scan() && !strings.HasPrefix(lines.Text(), "data: {") {
		}
		c.must(lines.Err())
		if !strings.Contains(string(e.Value), text) || !strings.Contains(lines.Text(), text) {
			t.Fatalf("got %s from the API and %q from the application, want %s", e.Value, lines.Text(), text)
		}
		cursor = e.Cursor
		c.restart(c.members[0])
		c.awaitReady(c.members...)
	}
}

// By default, nginx avoids a member for 10 s after a failure, so a fast rolling restart leaves it none.
func TestProxyWithItsDefaultsInRollingRestart(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.Program(t, "nginx")
	t.Parallel()
	c := startClusterWith(t, build(t, "..", "./examples/tickets"), 3,
		process.Settings{Store: chainmail.StorePebble, Extra: "acl {\n  hosts = [\"members\"]\n}\n"}, nil)
	proxy := c.startProxy("nginx", fmt.Sprintf(`upstream members { server %s; server %s; server %s; }
		server { listen LISTEN; location / { proxy_pass http://members; } }`,
		c.members[0].HTTP, c.members[1].HTTP, c.members[2].HTTP), "http://LISTEN")
	cl := c.clientOf(proxy)
	defer cl.Close()
	watch, stopWatch := iter.Pull2(cl.Watch(t.Context(), "kv", "round"))
	defer stopWatch()
	events, stopEvents := iter.Pull2(cl.ReadTopic(t.Context(), "sales", "oldest", false))
	defer stopEvents()

	var rows []byte
	for i := range 200 {
		rows = fmt.Appendf(rows, `{"key":"row/%d","value":"x"}`+"\n", i)
	}
	file := writeFile(t, string(rows))
	importing, stopImports := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stopImports()
	wg.Go(func() {
		for importing.Err() == nil && !t.Failed() {
			expect(t, nil, 0, "200 rows", "--http-addr", proxy, "kv", "import", file)
		}
	})

	// The writes pass no proxy, so that they do not slow the restarts down.
	checkStreams := func(round string) {
		_, err := c.client.Put(waitContext(t), "round", []byte(round))
		c.must(err)
		_, err = api.Publish.At("sales").Call(waitContext(t), c.client, []api.TopicRecord{{Key: round, Value: []byte("{}")}})
		c.must(err)
		for e := (api.Watched{}); !strings.Contains(string(e.Value), round); {
			e, err, _ = watch()
			c.must(err)
		}
		if e, err, _ := events(); err != nil || e.Key != round {
			t.Fatalf("got the event %q, %v, want %q", e.Key, err, round)
		}
	}
	checkStreams("first")
	for _, m := range c.members {
		c.restart(m)
		c.awaitReady(c.members...)
		checkStreams(m.ID)
	}
}

// Blocking queries and a silent stream outlast the read timeouts of the proxies.
func TestProxyKeepsSilentRequests(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	c := startCluster(t, 1, process.Settings{})
	clients, streams := map[string]*api.Client{}, map[string]*bufio.Scanner{}
	for _, program := range proxies {
		clients[program] = c.clientOf(c.startDefaultProxy(program))
		defer clients[program].Close()
		body, err := clients[program].Stream(t.Context(), "/v1/events") // it does not resume
		c.must(err)
		defer body.Close()
		streams[program] = bufio.NewScanner(body)
	}
	for range 2 { // 90 s
		_, err := api.GetPlacement.Query(url.Values{"index": {"1000000"}, "wait": {"5m"}}).Call(t.Context(), clients["nginx"], nil)
		c.must(err)
	}
	_, err := api.SuspendRemovals.Call(waitContext(t), c.client, nil)
	c.must(err)
	for program, lines := range streams {
		for !strings.Contains(lines.Text(), "suspended") {
			if !lines.Scan() {
				t.Fatalf("%s has ended the stream: %v", program, lines.Err())
			}
		}
	}
}
