package client_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/client"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/api"
	"chainmail/internal/pki/certs"
	"chainmail/rpc"
	"chainmail/transport"
)

// secured starts a cluster of one member with certificates. It returns the configuration of a
// client that has no certificate yet, and a function that creates certificates.
func secured(t *testing.T,
	allow func(certificate, token string) func(typ, method string) bool) (client.Config, func(role string) client.TLS) {
	t.Helper()
	dir := t.TempDir()
	if _, err := certs.CreateCA(dir, time.Hour); err != nil {
		t.Fatal(err)
	}
	issue := func(role string) client.TLS {
		files, err := certs.Create(t.TempDir(), dir, certs.Request{Cluster: "prod", Role: role, ID: "a", Lifetime: time.Hour / 2})
		if err != nil {
			t.Fatal(err)
		}
		return client.TLS{CAFile: certs.CA(dir).Cert, CertFile: files.Cert, KeyFile: files.Key}
	}
	mine := issue(transport.RoleMember)
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "a", ClusterName: "prod", AllowClient: allow,
		TLS: chainmail.TLS{CAFile: mine.CAFile, CertFile: mine.CertFile, KeyFile: mine.KeyFile}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return client.Config{Members: []string{n.Addr()}, ClusterName: "prod"}, issue
}

// dial connects a client and makes a call.
func dial(t *testing.T, cfg client.Config) error {
	t.Helper()
	ctx, done := context.WithTimeout(t.Context(), patience)
	defer done()
	x, err := client.Dial(ctx, cfg)
	if err != nil {
		return err
	}
	defer x.Close()
	_, err = x.Counter().Add(ctx, "c", 1)
	return err
}

func TestCertificates(t *testing.T) {
	cfg, issue := secured(t, nil)
	cfg.TLS = issue(transport.RoleClient)
	if err := dial(t, cfg); err != nil {
		t.Errorf("a client: %v", err)
	}
	t.Setenv("CLUSTER_MEMBERS", "127.0.0.1:1,"+cfg.Members[0])
	t.Setenv("CLUSTER_CA_FILE", cfg.TLS.CAFile)
	t.Setenv("CLUSTER_CERT_FILE", cfg.TLS.CertFile)
	t.Setenv("CLUSTER_KEY_FILE", cfg.TLS.KeyFile)
	if got := client.ConfigFromEnv(); got.TLS != cfg.TLS || len(got.Members) != 2 || got.Members[1] != cfg.Members[0] {
		t.Errorf("got %+v from the environment, want the members and files of %+v", got, cfg)
	}
	for _, role := range []string{transport.RoleMember, transport.RoleAdmin} {
		cfg.TLS = issue(role)
		if err := dial(t, cfg); !errors.Is(err, transport.ErrWrongMember) {
			t.Errorf("with the certificate of a %s: %v", role, err)
		}
	}
	cfg.TLS = client.TLS{CAFile: cfg.TLS.CAFile}
	if err := dial(t, cfg); !errors.Is(err, transport.ErrCertificate) {
		t.Errorf("without a certificate: %v", err)
	}
	cfg.TLS = client.TLS{}
	if err := dial(t, cfg); !errors.Is(err, transport.ErrProtocol) {
		t.Errorf("without TLS: %v", err)
	}
}

// TestTokens checks that a token replaces the certificate of a client, that no certificate replaces
// a token, and that a token can be withdrawn while it is in use.
func TestTokens(t *testing.T) {
	t.Parallel()
	var valid atomic.Pointer[string]
	good := "a good token"
	valid.Store(&good)
	cfg, issue := secured(t, func(_, token string) func(typ, method string) bool {
		if token != *valid.Load() {
			return nil
		}
		return func(string, string) bool { return true }
	})
	certified := cfg
	certified.TLS = issue(transport.RoleClient)
	cfg.TLS.CAFile = certified.TLS.CAFile
	for _, c := range []client.Config{cfg, certified} {
		for _, token := range []string{"", "a bad token"} {
			c.Token = token
			if err := dial(t, c); err == nil {
				t.Errorf("with the token %q and the certificate %q a client may call", token, c.TLS.CertFile)
			}
		}
		c.Token = good
		if err := dial(t, c); err != nil {
			t.Errorf("with a good token and the certificate %q: %v", c.TLS.CertFile, err)
		}
	}
	cfg.Token = good
	x, err := client.Dial(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	if _, err := x.KV().Put(t.Context(), "long", make([]byte, kinds.MaxValue)); err != nil {
		t.Errorf("a long value: %v", err)
	}
	other := "another token"
	valid.Store(&other)
	if _, err := x.Counter().Add(t.Context(), "c", 1); !errors.Is(err, rpc.ErrRejected) {
		t.Errorf("with a token that was withdrawn: %v", err)
	}
}

// TestPermissionsOfCertificates limits what single certificates may call. The permissions change
// while the clients are connected.
func TestPermissionsOfCertificates(t *testing.T) {
	var grants atomic.Pointer[api.Grants]
	grant := func(certificate string, p api.Permission) {
		grants.Store(&api.Grants{{Certificate: certificate, Permission: p}})
	}
	cfg, issue := secured(t, func(certificate, token string) func(typ, method string) bool {
		return grants.Load().Calls(api.Caller{Certificate: certificate, Token: token})
	})
	cfg.TLS = issue(transport.RoleClient)
	grant("client/b", api.Permission{Type: "*", Method: "*"})
	if err := dial(t, cfg); err == nil || !strings.Contains(err.Error(), "certificate allow no calls") {
		t.Errorf("a certificate without permissions: %v", err)
	}
	grant("client/a", api.Permission{Type: "counter", Method: "*"})
	if err := dial(t, client.Config{Members: cfg.Members, ClusterName: cfg.ClusterName,
		TLS: client.TLS{CAFile: cfg.TLS.CAFile}}); err == nil {
		t.Error("a client without a certificate has the permission of another one")
	}
	x, err := client.Dial(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	check := func(counter, kv bool) {
		t.Helper()
		_, add := x.Counter().Add(t.Context(), "c", 1)
		_, put := x.KV().Put(t.Context(), "k", nil)
		for err, may := range map[error]bool{add: counter, put: kv} {
			if may != (err == nil) || !may && !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("a call is allowed: %t; %v", may, err)
			}
		}
	}
	check(true, false)
	grant("client/a", api.Permission{Type: "kv", Method: "put"})
	check(false, true)
}

// TestPermissions makes a call of each sort with each permission.
func TestPermissions(t *testing.T) {
	a := newAccounts()
	var grants api.Grants
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "a", Types: []actor.Registered{a.t},
		AllowClient: func(_, token string) func(typ, method string) bool { return grants.Calls(api.Caller{Token: token}) }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	calls := map[string]func(ctx context.Context, x *client.Client) error{
		"account.book": func(ctx context.Context, x *client.Client) error { _, err := a.book.Ask(ctx, x, "k", 1); return err },
		"account.balance": func(ctx context.Context, x *client.Client) error {
			_, err := a.balance.Ask(ctx, x, "k", actor.None{})
			return err
		},
		"counter.add": func(ctx context.Context, x *client.Client) error { _, err := x.Counter().Add(ctx, "k", 1); return err },
		"kv.get": func(ctx context.Context, x *client.Client) error {
			_, _, err := x.KV().Get(ctx, "k")
			if errors.Is(err, rpc.ErrNotFound) {
				return nil
			}
			return err
		},
	}
	permissions := map[string]string{"account.*": "account.book account.balance",
		"*.get": "kv.get", "*.*": strings.Join(slices.Collect(maps.Keys(calls)), " ")}
	for call := range calls {
		permissions[call] = call
	}
	for text := range permissions {
		p, err := api.ParsePermission(text)
		if err != nil {
			t.Fatal(err)
		}
		grants = append(grants, api.Grant{Token: api.HashToken(text), Permission: p})
	}
	grants = append(grants, api.Grant{Token: api.HashToken("read"), Right: api.Read})
	for text, may := range permissions {
		x, err := client.Dial(t.Context(), client.Config{Members: []string{n.Addr()}, Token: text})
		if err != nil {
			t.Fatalf("with ask %s: %v", text, err)
		}
		for call, do := range calls {
			ctx, done := context.WithTimeout(t.Context(), patience)
			err := do(ctx, x)
			done()
			if slices.Contains(strings.Fields(may), call) {
				if err != nil {
					t.Errorf("%s with ask %s: %v", call, text, err)
				}
			} else if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), `needs the permission "ask `+call+`"`) {
				t.Errorf("%s with ask %s: %v", call, text, err)
			}
		}
		x.Close()
	}
	if err := dial(t, client.Config{Members: []string{n.Addr()}, Token: "read"}); err == nil {
		t.Error("a token with only the right to read lets a client call")
	}
}
