package server

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	_ "chainmail/engine/store/postgres" // store.backend can be postgres
	"chainmail/internal/pki/certs"
)

// A configuration is not valid if a file that it names is missing, or if the certificate is the one
// of another member, has expired, or is not signed by the CA.
func TestValidateReadsFiles(t *testing.T) {
	dir := t.TempDir()
	command(t, "tls", "ca", "--dir", dir)
	lines := command(t, "tls", "cert", "a", "--dir", dir, "--ca-dir", dir)
	command(t, "tls", "ca", "--dir", filepath.Join(dir, "other"))
	expired := certs.Request{Cluster: "default", Role: "member", ID: "a", Lifetime: -time.Minute}
	if _, err := certs.Create(filepath.Join(dir, "old"), dir, expired); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ lines, want string }{
		"all there":         {lines, ""},
		"no certificate":    {strings.ReplaceAll(lines, "a.pem", "x.pem"), "x.pem"},
		"no CA":             {strings.ReplaceAll(lines, "ca.pem", "x.pem"), "tls.ca_file"},
		"another member":    {strings.ReplaceAll(lines, `= "a"`, `= "b"`), `member "a"`},
		"another CA":        {strings.ReplaceAll(lines, "ca.pem", "other/ca.pem"), "unknown authority"},
		"expired":           {strings.NewReplacer("a-key.pem", "old/a-key.pem", "/a.pem", "/old/a.pem").Replace(lines), "has expired"},
		"no revoked file":   {strings.Replace(lines, "tls {", "tls {\n revoked_file = \"none\"", 1), "tls.revoked_file"},
		"no token file":     {lines + "acl {\n token_file = \"none\"\n}\n", "acl.token_file"},
		"no sslmode":        {lines + "store {\n backend = \"postgres\"\n dsn = \"host=db.example.com\"\n}\n", "sslmode=verify-full"},
		"no cluster's keys": {lines + "cluster_key_file = \"none\"\n", "cluster_key_file"},
	} {
		path := filepath.Join(dir, "a.hcl")
		if err := os.WriteFile(path, []byte(c.lines), 0o600); err != nil {
			t.Fatal(err)
		}
		var msgs bytes.Buffer
		code := run(t.Context(), []string{"config", "validate", path}, nil, &msgs, &msgs)
		if want := map[bool]int{true: exitOK, false: exitUsage}[c.want == ""]; code != want || !strings.Contains(msgs.String(), c.want) {
			t.Errorf("%s: code %d, want %d; %q should contain %q", name, code, want, msgs.String(), c.want)
		}
	}
}

// Lines of the token file that allow nothing are reported, and the configuration stays valid.
func TestValidateReportsLinesWithoutEffect(t *testing.T) {
	dir := t.TempDir()
	grants, path := filepath.Join(dir, "tokens"), filepath.Join(dir, "a.hcl")
	for file, text := range map[string]string{
		grants: "operate " + strings.Repeat("t", 32) +
			"\nask kv.* certificate:client/shop\nask kv.gte certificate:client/shop\n",
		path: "node_id = \"a\"\nbind_addr = \"127.0.0.1\"\ndata_dir = \"\"\nstore {\n backend = \"memory\"\n}\n" +
			"acl {\n token_file = \"" + grants + "\"\n}\n",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	code, out := ask(t, "config", "validate", path)
	counts := map[string]int{"certificate:client/shop has no effect": 2,
		`"ask kv.gte" allows nothing`: 1, "allows nothing": 1, "is valid": 1}
	for text, times := range counts {
		if code != exitOK || strings.Count(out, text) != times {
			t.Errorf("code %d; %q should be there %d times: %s", code, text, times, out)
		}
	}
}

// What keeps an agent from starting is an error of its configuration in both commands.
func TestValidateRefusesWhatTheAgentRefuses(t *testing.T) {
	dir := t.TempDir()
	short := filepath.Join(dir, "short")
	if err := os.WriteFile(short, []byte("operate short\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	types := []actor.Registered{actor.NewType("account", actor.Options[struct{ N int }]{Durable: true})}
	const memory = "store {\n backend = \"memory\"\n}\n"
	for _, x := range []struct{ lines, want string }{
		{`node_id = "a/b"`, `"node_id" is "a/b"; at most 64 bytes without spaces, slashes`},
		{`node_id = "a=b"`, `"node_id" is "a=b"; at most`},
		{`node_id = "a,b"`, `"node_id" is "a,b"; at most`},
		{`bind_addr = "127.0.0.1:8621"`, `"bind_addr" is "127.0.0.1:8621"; write a host name or an IP address`},
		{`bind_addr = "0.0.0.0"`, `bind_addr 0.0.0.0:0 is not a loopback address, so members need certificates`},
		{`advertise = "0.0.0.0"`, `"advertise" address 0.0.0.0 is a wildcard`},
		{`weight = 0`, `"weight" is 0`},
		{`log_level = "loud"`, `unknown "log_level" "loud"`},
		{`data_dir = ""`, `store "pebble" needs "data_dir"`},
		{`cluster_key_file = "` + short + `"`, `a key needs at least 32 characters`},
		{"raft {\n performance_multiplier = 0.01\n}", `raft.performance_multiplier is 0.01`},
		{"server {\n bootstrap_expect = 2\n}", `"bootstrap_expect" is 2; use an odd number`},
		{"server {\n retry_join = [\"a\"]\n}", `server.retry_join: "a"`},
		{"ring {\n replicas = 1000\n}", `"replicas" is 1000`},
		{"membership {\n remove_down_after = \"500ms\"\n}", `"remove_down_after" (500ms) is less than "down_after" (1s)`},
		{"transfer {\n rate_limit = \"fast\"\n}", `transfer.rate_limit: "fast" is not a size`},
		{"store {\n backend = \"tape\"\n}", `store "tape" is not known`},
		{"store {\n backend = \"postgres\"\n dsn = \"host=db.example.com\"\n}", `sslmode=verify-full`},
		{memory, `actor type "account" is durable, but the store is "memory"`},
		{"tls {\n ca_file = \"none\"\n}", `must set all of "ca_file", "cert_file" and "key_file"`},
		{"tls {\n revoked_file = \"none\"\n}", `tls.revoked_file`},
		{"acl {\n token_file = \"" + short + "\"\n}", `a token needs at least 32 characters`},
		{"acl {\n origins = [\"shop\"]\n}", `acl.origins`},
		{"limits {\n mailbox = 0\n}", `limits.mailbox is 0`},
	} {
		text := "ports {\n http = 0\n cluster = 0\n}\n" + x.lines + "\n"
		for name, value := range map[string]string{"data_dir": filepath.Join(dir, "data"), "bind_addr": "127.0.0.1"} {
			if !strings.HasPrefix(x.lines, name) {
				text = name + " = \"" + value + "\"\n" + text
			}
		}
		path := filepath.Join(dir, "a.hcl")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, args := range [][]string{{"config", "validate", path}, {"agent", "--stop-on-stdin-eof", "--config", path}} {
			var msgs bytes.Buffer
			c := newCLI("cluster", Program{Types: types}, strings.NewReader(""), &msgs, &msgs)
			if code := c.run(t.Context(), args); code == exitOK || !strings.Contains(msgs.String(), x.want) {
				t.Errorf("%s with %s: code %d; %q should contain %q", args[0], x.lines, code, msgs.String(), x.want)
			}
		}
	}
}
