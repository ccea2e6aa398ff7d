package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator"
)

// command runs the program and returns its output.
func command(t *testing.T, args ...string) string {
	t.Helper()
	var out, msgs bytes.Buffer
	if code := run(t.Context(), args, nil, &out, &msgs); code != exitOK {
		t.Fatalf("%q: code %d, %s", args, code, msgs.String())
	}
	return out.String()
}

// Three members form a cluster and serve with the lines that `tls cert` prints and an address for
// each.
func TestCertificatesServe(t *testing.T) {
	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	dir := t.TempDir()
	command(t, "tls", "ca", "--dir", dir)
	var first *chainmail.Node
	for i, id := range []string{"a", "b", "c"} {
		lines := command(t, "tls", "cert", id, "--cluster-name", "prod", "--dir", dir, "--ca-dir", dir)
		lines += fmt.Sprintf("data_dir = %q\nbind_addr = \"127.0.0.1\"\nports {\n  http = 0\n  cluster = 0\n}\n", filepath.Join(dir, id))
		if first != nil {
			lines += fmt.Sprintf("server {\n  retry_join = [%q]\n}\n", first.Addr())
		}
		path := filepath.Join(dir, id+".hcl")
		if err := os.WriteFile(path, []byte(lines), 0o600); err != nil {
			t.Fatal(err)
		}
		_, cfg, err := readConfig(path)
		if err != nil {
			t.Fatal(err)
		}
		cfg.Node.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
		n, err := chainmail.Start(ctx, cfg.Node)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		if first == nil {
			first = n
			if err := coordinator.Of(n).Bootstrap(ctx, map[string]string{id: n.Addr()}, true); err != nil {
				t.Fatal(err)
			}
		}
		if err := n.JoinRing(ctx); err != nil {
			t.Fatal(err)
		}
		if sum, err := n.Counter().Add(ctx, "members", 1); err != nil || sum != int64(i+1) {
			t.Fatalf("member %s counts %d, %v", id, sum, err)
		}
	}
}

func TestAdminLines(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "it's mine")
	command(t, "tls", "ca", "--dir", dir)
	out := command(t, "tls", "cert", "me", "--role", "admin", "--dir", dir, "--ca-dir", dir)
	if want := `export CLUSTER_KEY_FILE='` + strings.ReplaceAll(dir, "'", `'\''`) + `/me-key.pem'`; !strings.Contains(out, want) {
		t.Errorf("got %s\nwant %s", out, want)
	}
	args := []string{"tls", "cert", "me", "--dir", dir, "--ca-dir", dir}
	if code := run(t.Context(), args, nil, io.Discard, io.Discard); code != exitFailed {
		t.Errorf("a file was overwritten: code %d", code)
	}
}

// The members dial each other by the names in their certificates.
func TestCertificateForAName(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "a.hcl")
	command(t, "tls", "ca", "--dir", dir)
	command(t, "tls", "cert", "a", "--host", "a.example", "--dir", dir, "--ca-dir", dir, "--config", path)
	if _, cfg, err := readConfig(path); err != nil || cfg.Node.Advertise != "a.example" || strings.HasPrefix(cfg.Node.BindAddr, "127.") {
		t.Errorf("advertise %q, bind %q, %v", cfg.Node.Advertise, cfg.Node.BindAddr, err)
	}
}

// With --config, the member's configuration is complete. A second call changes no file.
func TestCertificateWithConfiguration(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "a.hcl")
	command(t, "tls", "ca", "--dir", dir)
	args := []string{"tls", "cert", "a", "--host", "a.example", "--host", "127.0.0.1", "--dir", dir, "--ca-dir", dir, "--config", path}
	command(t, append(args, "--join", "b.example:8621")...)
	_, cfg, err := readConfig(path)
	if err != nil {
		t.Fatal(err)
	}
	if c := cfg.Node; c.NodeID != "a" || c.DataDir != filepath.Join(dir, "data-a") || !strings.HasPrefix(c.BindAddr, "127.0.0.1:") {
		t.Errorf("member %s, %s, %s", c.NodeID, c.DataDir, c.BindAddr)
	}
	if got := cfg.Node.RetryJoin; len(got) != 1 || got[0] != "b.example:8621" {
		t.Errorf("got retry_join %q, want the address of --join", got)
	}
	had, _ := os.ReadFile(path)
	args[2] = "b" // its certificate does not exist yet
	if code := run(t.Context(), args, nil, io.Discard, io.Discard); code != exitFailed {
		t.Errorf("code %d", code)
	}
	if has, _ := os.ReadFile(path); string(has) != string(had) {
		t.Error("the configuration has changed")
	}
	if _, err := os.Stat(filepath.Join(dir, "b.pem")); err == nil {
		t.Error("a certificate was created although the configuration exists")
	}
}

// The folder of a member has all that the member needs, with the paths of its host.
func TestFolderOfAMember(t *testing.T) {
	t.Chdir(t.TempDir())
	command(t, "tls", "ca")
	if code, out := ask(t, "tls", "cert", "a", "--role", "wrong", "--install", "a"); code == 0 { // it must leave nothing behind
		t.Fatal(out)
	}
	// In this test, the member's host has the folder at the same path.
	command(t, "tls", "cert", "a", "--host", "a.example", "--install", "a", "--join", "b.example:8621,c.example:8621")
	_, cfg, err := readConfig("a")
	if err == nil {
		err = cfg.Node.CheckFiles()
	}
	if err != nil || cfg.Node.TLS.CertFile != "a/a.pem" || cfg.Node.Advertise != "a.example" || len(cfg.Node.RetryJoin) != 2 {
		t.Errorf("%+v, %v", cfg.Node, err)
	}
}

// Renewed files have new certificates for the same names, also from a new CA.
func TestRenew(t *testing.T) {
	t.Chdir(t.TempDir())
	command(t, "tls", "ca")
	command(t, "tls", "ca", "--dir", "new")
	command(t, "tls", "cert", "a", "--host", "a.example", "--host", "10.0.0.1", "--install", "/etc/cluster")
	read := func() *x509.Certificate {
		t.Helper()
		pair, err := tls.LoadX509KeyPair("a/a.pem", "a/a-key.pem")
		if err != nil {
			t.Fatal(err)
		}
		return pair.Leaf
	}
	old := read()
	command(t, "tls", "renew", "a/a.pem", "--ca-dir", "new", "--days", "9")
	next := read()
	if next.SerialNumber.Cmp(old.SerialNumber) == 0 || !reflect.DeepEqual(next.DNSNames, old.DNSNames) ||
		!reflect.DeepEqual(next.URIs, old.URIs) || next.VerifyHostname("10.0.0.1") != nil {
		t.Errorf("%v %v became %v %v", old.URIs, old.DNSNames, next.URIs, next.DNSNames)
	}
	if ca, err := tls.LoadX509KeyPair("new/ca.pem", "new/ca-key.pem"); err != nil || next.CheckSignatureFrom(ca.Leaf) != nil {
		t.Errorf("the new CA has not signed: %v", err)
	}
	if info, err := os.Stat("a/a-key.pem"); err != nil || info.Mode() != 0o640 {
		t.Errorf("the key has the mode %v, %v", info.Mode(), err)
	}
	for _, file := range []string{"ca.pem", "none.pem"} {
		if code := run(t.Context(), []string{"tls", "renew", file}, nil, io.Discard, io.Discard); code != exitFailed {
			t.Errorf("%s is renewed: code %d", file, code)
		}
	}
}

// A key is recognized by its content, because the id of a member may end with -key.
func TestRenewOfAKey(t *testing.T) {
	t.Chdir(t.TempDir())
	command(t, "tls", "ca")
	command(t, "tls", "cert", "a")
	command(t, "tls", "cert", "b-key")
	command(t, "tls", "renew", "b-key.pem")
	const want = "a-key.pem is a key, not a certificate; name the certificate"
	if code, out := ask(t, "tls", "renew", "a-key.pem"); code != exitFailed || !strings.Contains(out, want) {
		t.Errorf("code %d, or it does not say %q:\n%s", code, want, out)
	}
}

// The service can read all files of its folder, whatever the umask of the operator is.
func TestFolderWithStrictUmask(t *testing.T) {
	t.Chdir(t.TempDir())
	defer syscall.Umask(syscall.Umask(0o077))
	command(t, "tls", "ca")
	command(t, "tls", "cert", "a", "--install", "/etc/cluster")
	for _, name := range []string{"ca.pem", "a.pem", "a-key.pem", "cluster.hcl"} {
		groupReads(t, filepath.Join("a", name))
	}
	command(t, "tls", "renew", "a/a.pem")
	groupReads(t, "a/a.pem")
}

func groupReads(t *testing.T, path string) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode()&0o040 == 0 {
		t.Errorf("%s has the mode %v", path, info.Mode())
	}
}

// A number of days that overflows time.Duration must not replace a certificate by an expired one.
func TestTooManyDays(t *testing.T) {
	t.Chdir(t.TempDir())
	command(t, "tls", "ca")
	command(t, "tls", "cert", "a")
	for _, line := range []string{"tls ca --dir new", "tls cert b", "tls renew a.pem"} {
		args := strings.Fields(line + " --days 200000")
		var msgs bytes.Buffer
		if code := run(t.Context(), args, nil, io.Discard, &msgs); code != exitUsage {
			t.Errorf("%q: code %d, %s", args, code, msgs.String())
		}
	}
}

// No caller could verify a certificate whose host has a port or a scheme.
func TestHostOfCertificate(t *testing.T) {
	t.Chdir(t.TempDir())
	command(t, "tls", "ca")
	for i, x := range []struct {
		host string
		code int
	}{
		{"host1", exitOK}, {"*.example.com", exitOK}, {"10.0.0.1", exitOK}, {"fd00::1", exitOK},
		{"host1:8620", exitUsage}, {"[fd00::1]", exitUsage}, {"https://host1", exitUsage},
	} {
		args := []string{"tls", "cert", fmt.Sprint("m", i), "--host", x.host}
		var msgs bytes.Buffer
		if code := run(t.Context(), args, nil, io.Discard, &msgs); code != x.code {
			t.Errorf("%s: code %d, not %d: %s", x.host, code, x.code, msgs.String())
		}
	}
	if code, out := ask(t, "tls", "cert", "proxy", "--role", "metrics", "--host", "host1"); code != exitUsage {
		t.Errorf("a caller's certificate would lack the host: code %d, %s", code, out)
	}
}
