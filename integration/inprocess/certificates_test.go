package inprocess

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/member"
	"chainmail/internal/pki/certs"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

// authority is a CA for one test.
type authority struct {
	t   *testing.T
	dir string
}

func newAuthority(t *testing.T) *authority {
	a := &authority{t, t.TempDir()}
	if _, err := certs.CreateCA(a.dir, time.Hour); err != nil {
		t.Fatal(err)
	}
	return a
}

// issue creates a certificate for a member of a cluster. Each call creates a new one.
func (a *authority) issue(cluster, id string) chainmail.TLS {
	a.t.Helper()
	r := certs.Request{Cluster: cluster, Role: transport.RoleMember, ID: id, Lifetime: time.Hour / 2}
	files, err := certs.Create(a.t.TempDir(), a.dir, r)
	if err != nil {
		a.t.Fatal(err)
	}
	return chainmail.TLS{CAFile: certs.CA(a.dir).Cert, CertFile: files.Cert, KeyFile: files.Key}
}

// A member needs certificates or tls.mode "insecure" if other machines can reach it, or if its
// configuration names other machines. In that mode, the log has a warning at every start.
func TestNoTLSBeyondLoopback(t *testing.T) {
	for name, set := range map[string]func(*chainmail.Config){
		"all addresses": func(c *chainmail.Config) { c.BindAddr = "0.0.0.0:0" },
		"no host":       func(c *chainmail.Config) { c.BindAddr = ":0" },
		"all of IPv6":   func(c *chainmail.Config) { c.BindAddr = "[::]:0" },
		"advertised":    func(c *chainmail.Config) { c.Advertise = "192.0.2.1" },
		"a name":        func(c *chainmail.Config) { c.Advertise = "host1:8621" },
		"others":        func(c *chainmail.Config) { c.RetryJoin = []string{"127.0.0.1:8621", "192.0.2.1:8621"} },
	} {
		c := loopbackConfig(t, "m1")
		set(&c)
		n, err := chainmail.Start(t.Context(), c)
		if err == nil {
			n.Close()
			t.Errorf("%s: a member without certificates has started", name)
			continue
		}
		for _, want := range []string{"cluster tls ca", "cluster tls cert", `tls.mode = "insecure"`} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v does not name %s", name, err, want)
			}
		}
	}
	c := loopbackConfig(t, "m1")
	for range 2 {
		var log bytes.Buffer
		c.BindAddr, c.Advertise, c.TLS.Mode = "127.0.0.1:0", "192.0.2.1", chainmail.TLSInsecure
		c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		if err := start(t, c).Close(); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(log.String(), "no TLS") {
			t.Errorf("no warning in %q", log.String())
		}
	}
}

// Three members with certificates form a cluster and serve. A member cannot join without a
// certificate, or with one of another CA.
func TestMutualTLS(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) { c.TLS = ca.issue("default", c.NodeID) })
	ctx := waitContext(t)
	for i, n := range nodes {
		if sum, err := n.Counter().Add(ctx, "c", 1); err != nil || sum != int64(i+1) {
			t.Fatal(sum, err)
		}
	}
	for name, tls := range map[string]chainmail.TLS{"another CA": newAuthority(t).issue("default", "m9"), "none": {}} {
		c := loopbackConfig(t, "m9")
		c.TLS = tls
		n := start(t, c)
		if err := coordinator.Of(n).Join(withTimeout(t, 2*time.Second), []string{nodes[0].Addr()}); err == nil {
			t.Errorf("a member with a certificate of %s has joined", name)
		}
		if why := n.Admin().Ready(ctx)[1]; why.OK || !strings.Contains(why.Why, "other members cannot be reached") {
			t.Errorf("%s: the member does not say why it waits: %+v", name, why)
		}
		n.Close()
	}
	if _, ok := coordinator.Of(nodes[0]).Placement().Member("m9"); ok {
		t.Error("m9 is listed")
	}
	if sum, err := nodes[2].Counter().Add(ctx, "c", 1); err != nil || sum != 4 {
		t.Error(sum, err)
	}
}

// A member does not start with the certificate of another member or cluster. The error names both.
func TestCertificateOfAnother(t *testing.T) {
	ca := newAuthority(t)
	for name, x := range map[string]struct {
		tls  chainmail.TLS
		want []string
	}{
		"another member":  {ca.issue("default", "m8"), []string{"m8", "m9", "cluster tls cert"}},
		"another cluster": {ca.issue("other", "m9"), []string{"other", "default", "cluster tls cert"}},
	} {
		c := loopbackConfig(t, "m9")
		c.TLS = x.tls
		n, err := chainmail.Start(t.Context(), c)
		if err == nil {
			n.Close()
			t.Errorf("%s: a member has started with its certificate", name)
			continue
		}
		for _, want := range x.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %q does not contain %q", name, err, want)
			}
		}
	}
}

// Three members that share a key form a cluster and serve, without TLS. A member without the key
// cannot join, and says what to do.
func TestClusterKey(t *testing.T) {
	t.Parallel()
	key := bytes.Repeat([]byte("k"), transport.MinClusterKey)
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) { c.ClusterKeys = [][]byte{key} })
	ctx := waitContext(t)
	for i, n := range nodes {
		if sum, err := n.Counter().Add(ctx, "c", 1); err != nil || sum != int64(i+1) {
			t.Fatal(sum, err)
		}
	}
	for name, keys := range map[string][][]byte{"another key": {bytes.ToUpper(key)}, "no key": nil} {
		c := loopbackConfig(t, "m9")
		c.ClusterKeys = keys
		n := start(t, c)
		if err := coordinator.Of(n).Join(withTimeout(t, 2*time.Second), []string{nodes[0].Addr()}); err == nil {
			t.Errorf("a member with %s has joined", name)
		}
		if why := n.Admin().Ready(ctx)[1]; why.OK || !strings.Contains(why.Why, "cluster_key_file") {
			t.Errorf("%s: the member does not say why it waits: %+v", name, why)
		}
		n.Close()
	}
	if _, ok := coordinator.Of(nodes[0]).Placement().Member("m9"); ok {
		t.Error("m9 is listed")
	}
}

// replace replaces the files of a certificate by those of another one, first the certificate and
// then the key.
func replace(t *testing.T, old, by chainmail.TLS) {
	t.Helper()
	for _, f := range [][2]string{{by.CertFile, old.CertFile}, {by.KeyFile, old.KeyFile}} {
		if err := os.Rename(f[0], f[1]); err != nil {
			t.Fatal(err)
		}
	}
}

// writeCAFile writes a CA file with exactly the given CAs.
func writeCAFile(t *testing.T, file string, cas ...*authority) {
	t.Helper()
	var all []byte
	for _, ca := range cas {
		b, err := os.ReadFile(certs.CA(ca.dir).Cert)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, b...)
	}
	if err := errors.Join(os.WriteFile(file+".new", all, 0o600), os.Rename(file+".new", file)); err != nil {
		t.Fatal(err)
	}
}

// Certificates and the CA are replaced while calls run. No call fails, and no member is restarted.
// Connections are renewed every second, so that they use the new certificates. In the end, a member
// that trusts only the new CA can join.
func TestReplaceCertificates(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	t.Parallel()
	old, next := newAuthority(t), newAuthority(t)
	shared := filepath.Join(t.TempDir(), "ca.pem") // CA file of all members
	writeCAFile(t, shared, old)
	files := map[string]chainmail.TLS{}
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) {
		c.TLS = old.issue("default", c.NodeID)
		c.TLS.MaxConnectionAge = time.Second
		c.TLS.CAFile = shared
		files[c.NodeID] = c.TLS
	})
	renewed := func() {
		t.Helper()
		for _, n := range nodes {
			before, ctx := member.Of(n).Transport.Stats().Renewed, waitContext(t)
			for member.Of(n).Transport.Stats().Renewed < before+10 {
				select {
				case <-time.After(10 * time.Millisecond):
				case <-ctx.Done():
					t.Fatalf("%s has made %d connections again", n.ID(), member.Of(n).Transport.Stats().Renewed-before)
				}
			}
		}
	}
	var l load
	l.run(t, nodes, 4)
	for id, f := range files {
		replace(t, f, old.issue("default", id))
	}
	renewed()
	writeCAFile(t, shared, old, next)
	for id, f := range files {
		replace(t, f, next.issue("default", id))
	}
	renewed()
	writeCAFile(t, shared, next)
	c := loopbackConfig(t, "m4")
	c.TLS, c.RetryJoin = next.issue("default", "m4"), []string{nodes[0].Addr()}
	if err := start(t, c).JoinRing(waitContext(t)); err != nil {
		t.Error(err)
	}
	l.stop(t, nodes[0], false)
}

// Members still use connections with the old certificates when the old CA is dropped. They replace
// them without a failed call, and a member that has not renewed its certificate is cut off.
func TestDroppedCAEndsConnections(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	t.Parallel()
	old, next := newAuthority(t), newAuthority(t)
	shared := filepath.Join(t.TempDir(), "ca.pem")
	writeCAFile(t, shared, old, next)
	files := map[string]chainmail.TLS{}
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) {
		c.TLS = old.issue("default", c.NodeID)
		c.TLS.CAFile = shared
		files[c.NodeID] = c.TLS
	})
	var l load
	l.run(t, nodes[:2], 2)
	for _, id := range []string{"m1", "m2"} {
		replace(t, files[id], next.issue("default", id))
	}
	writeCAFile(t, shared, next)
	until(t, "m3 is lost to the others", func() bool {
		_, one := member.Of(nodes[0]).UnreachableByAll("m3")
		_, two := member.Of(nodes[1]).UnreachableByAll("m3")
		return one && two
	})
	l.stop(t, nodes[0], false)
}

// TestRevoke revokes a running member, by its id and by its certificate. The others disconnect it
// without a restart, and continue to serve. After it is taken off the list, it is a normal member
// again.
func TestRevoke(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	ca := newAuthority(t)
	list := filepath.Join(t.TempDir(), "revoked")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(list, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("")
	nodes := loopbackCluster(t, 3, func(c *chainmail.Config) {
		c.TLS = ca.issue("default", c.NodeID)
		if c.NodeID != "m3" { // the revoked member does not know the list
			c.TLS.RevokedFile = list
		}
	})
	cert := member.Of(nodes[2]).Reporter.TLS.Certificate().Leaf
	for _, line := range []string{"member m3", "serial " + cert.SerialNumber.Text(16)} {
		write(line)
		until(t, line+": it is lost to the others", func() bool {
			_, one := member.Of(nodes[0]).UnreachableByAll("m3")
			_, two := member.Of(nodes[1]).UnreachableByAll("m3")
			return one && two
		})
		_, _, err := member.Of(nodes[2]).Transport.Request(waitContext(t), nodes[0].Addr(), 0xff, nil)
		if !errors.Is(err, transport.ErrRevoked) {
			t.Errorf("%s: a request of it ends with %v", line, err)
		}
		if _, err := nodes[0].KV().Put(waitContext(t), "k", []byte(line)); err != nil {
			t.Errorf("%s: %v", line, err)
		}
		write("")
		until(t, "it is a member again", func() bool {
			_, gone := member.Of(nodes[0]).UnreachableByAll("m3")
			m, _ := coordinator.Of(nodes[0]).Placement().Member("m3")
			return !gone && !m.Down
		})
	}
}

// CheckFiles needs no earlier Check. It returns an error for a CA without a certificate.
func TestCheckFilesWithOnlyCA(t *testing.T) {
	c := chainmail.Config{TLS: chainmail.TLS{CAFile: certs.CA(newAuthority(t).dir).Cert}}
	if err := c.CheckFiles(); err == nil || !strings.Contains(err.Error(), "must set all of") {
		t.Error(err)
	}
}
