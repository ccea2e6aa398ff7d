package pki

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

const day = 24 * time.Hour

// issued is a certificate with its key.
type issued struct {
	*x509.Certificate
	key ed25519.PrivateKey
}

// sign returns a certificate that can sign others. Without a parent, it is a root.
func sign(t *testing.T, name string, parent *issued, lifetime time.Duration) *issued {
	t.Helper()
	public, key, noKey := ed25519.GenerateKey(nil)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now(), NotAfter: time.Now().Add(lifetime)}
	if parent == nil {
		parent = &issued{template, key}
	}
	der, notSigned := x509.CreateCertificate(rand.Reader, template, parent.Certificate, public, parent.key)
	c, err := x509.ParseCertificate(der)
	if err := errors.Join(noKey, notSigned, err); err != nil {
		t.Fatal(err)
	}
	return &issued{c, key}
}

func writeCertificates(t *testing.T, path string, all ...*issued) {
	t.Helper()
	var text []byte
	for _, c := range all {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// writeChain writes a member's certificate and key.
func writeChain(t *testing.T, f Files, chain ...*issued) {
	t.Helper()
	writeCertificates(t, f.Cert, chain...)
	key, noKey := x509.MarshalPKCS8PrivateKey(chain[0].key)
	notWritten := os.WriteFile(f.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600)
	if err := errors.Join(noKey, notWritten); err != nil {
		t.Fatal(err)
	}
}

// loadChain returns the Set of a member with the given chain, its files, and its log.
func loadChain(t *testing.T, roots []*issued, chain ...*issued) (*Set, Files, *bytes.Buffer) {
	t.Helper()
	dir := t.TempDir()
	f := Files{CA: filepath.Join(dir, "ca"), Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	writeCertificates(t, f.CA, roots...)
	writeChain(t, f, chain...)
	var log bytes.Buffer
	set, err := Load(f, nil, hclog.New(&hclog.LoggerOptions{Output: &log}))
	if err != nil {
		t.Fatal(err)
	}
	return set, f, &log
}

func TestExpiryIsTheFirstInTheChain(t *testing.T) {
	for _, first := range []string{"root", "issuing", "leaf"} {
		testenv.VirtualTime(t, func(t *testing.T) {
			lifetimes := map[string]time.Duration{"root": 900 * day, "issuing": 600 * day, "leaf": 300 * day}
			lifetimes[first] = 2 * day
			root := sign(t, "root", nil, lifetimes["root"])
			issuing := sign(t, "issuing", root, lifetimes["issuing"])
			unused := sign(t, "unused", nil, day)
			set, _, log := loadChain(t, []*issued{unused, root}, sign(t, "leaf", issuing, lifetimes["leaf"]), issuing)
			want := time.Now().Add(2 * day)
			for range 2 { // before and after it
				if got := set.Expiry(); !got.Equal(want) {
					t.Errorf("%s expires first: got %s, want %s", first, got, want)
				}
				time.Sleep(3 * day)
			}
			if got := log.String(); strings.Count(got, "expires soon") != 1 || !strings.Contains(got, "subject="+first) {
				t.Errorf("got the log %q, want one warning that names %s", got, first)
			}
		})
	}
}

func TestPeerLosesTrustWithItsChain(t *testing.T) {
	for _, x := range []struct {
		name        string
		roots       []string
		renewedBy   string // the CA of the member's new certificate, if it gets one
		after       time.Duration
		keepsCaller bool
		keepsMember bool
	}{
		{name: "nothing changes", roots: []string{"own", "other"}, keepsCaller: true, keepsMember: true},
		{name: "its CA is dropped", roots: []string{"own"}},
		{name: "all CAs are replaced", roots: []string{"next"}, renewedBy: "next"},
		{name: "its intermediate CA expires", roots: []string{"own", "other"}, after: 3 * day},
		{name: "the CA file is a wrong one", roots: []string{"wrong"}, keepsMember: true},
		{name: "the clock is years ahead", roots: []string{"own", "other"}, after: 999 * day, keepsMember: true},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			cas := map[string]*issued{}
			for _, name := range []string{"own", "other", "wrong", "next"} {
				cas[name] = sign(t, name, nil, 900*day)
			}
			issuing := sign(t, "issuing", cas["other"], 2*day)
			peer := []*x509.Certificate{sign(t, "peer", issuing, 300*day).Certificate, issuing.Certificate}
			set, files, _ := loadChain(t, []*issued{cas["own"], cas["other"]}, sign(t, "m1", cas["own"], 300*day))
			revoked, err := ReadRevoked("", set, hclog.NewNullLogger())
			if err := errors.Join(err, revoked.Check("", peer), revoked.Check("m2", peer)); err != nil {
				t.Fatal(err)
			}

			var roots []*issued
			for _, name := range x.roots {
				roots = append(roots, cas[name])
			}
			writeCertificates(t, files.CA, roots...)
			if x.renewedBy != "" {
				writeChain(t, files, sign(t, "m1", cas[x.renewedBy], 300*day))
			}
			time.Sleep(x.after)
			set.reloadRoots()
			for member, want := range map[string]bool{"": x.keepsCaller, "m2": x.keepsMember} {
				err := revoked.Check(member, peer)
				if (err == nil) != want || err != nil && !errors.Is(err, transport.ErrCertificate) {
					t.Errorf("%s: member %q: got %v, want it trusted: %v", x.name, member, err, want)
				}
			}
		})
	}
}
