package pki

import (
	"bytes"
	"crypto/x509"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/pki/certs"
	"chainmail/internal/test/testenv"
	"chainmail/transport"
)

// While a certificate does not match its key or its member, or a file is damaged, the last valid
// certificate and CA stay in use.
func TestKeepTheLastGood(t *testing.T) {
	ca := t.TempDir()
	if _, err := certs.CreateCA(ca, time.Hour); err != nil {
		t.Fatal(err)
	}
	issue := func(id string) Files {
		f, err := certs.Create(t.TempDir(), ca,
			certs.Request{Cluster: "default", Role: transport.RoleMember, ID: id, Lifetime: time.Hour / 2})
		if err != nil {
			t.Fatal(err)
		}
		return Files{CA: certs.CA(ca).Cert, Cert: f.Cert, Key: f.Key}
	}
	files, next, wrong := issue("a"), issue("a"), issue("b")
	isA := func(c *x509.Certificate) error {
		if c.URIs[0].Path != "/member/a" {
			return errors.New("not the one of a")
		}
		return nil
	}
	var log bytes.Buffer
	c, err := Load(files, isA, hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log}))
	if err != nil {
		t.Fatal(err)
	}
	serial := func() string { return c.Certificate().Leaf.SerialNumber.String() }
	old := serial()
	if !strings.Contains(log.String(), "expires soon") {
		t.Errorf("no warning of a certificate for half an hour: %q", log.String())
	}
	if err := os.Rename(next.Cert, files.Cert); err != nil {
		t.Fatal(err)
	}
	if serial() != old || strings.Count(log.String(), "the last one stays in use") != 1 {
		t.Errorf("a certificate without its key is used, or not warned of: %q", log.String())
	}
	if err := os.Rename(next.Key, files.Key); err != nil {
		t.Fatal(err)
	}
	if serial() == old {
		t.Error("the new certificate is not used")
	}
	if err := errors.Join(os.Rename(wrong.Key, files.Key), os.Rename(wrong.Cert, files.Cert)); err != nil {
		t.Fatal(err)
	}
	if c.Certificate().Leaf.URIs[0].Path != "/member/a" {
		t.Error("the certificate of another member is used")
	}
	roots := c.Roots()
	if err := os.WriteFile(files.CA, []byte("nothing"), 0o600); err != nil {
		t.Fatal(err)
	}
	if !c.Roots().Equal(roots) {
		t.Error("a damaged CA file is used")
	}
}

// A certificate that the others would refuse does not replace the one in use. A wrong clock does
// not change that, and does not take the certificate in use away.
func TestRefusedReplacement(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		ca, other := t.TempDir(), t.TempDir()
		must := func(p certs.Pair, err error) certs.Pair {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			return p
		}
		issue := func(ca string, lifetime time.Duration) certs.Pair {
			r := certs.Request{Cluster: "default", Role: transport.RoleMember, ID: "a", Lifetime: lifetime}
			return must(certs.Create(t.TempDir(), ca, r))
		}
		roots := must(certs.CreateCA(ca, 2*time.Hour))
		must(certs.CreateCA(other, 2*time.Hour))
		files, late := issue(ca, time.Hour), issue(other, time.Hour)
		var log bytes.Buffer
		logger := hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log})
		c, err := Load(Files{CA: roots.Cert, Cert: files.Cert, Key: files.Key}, nil, logger)
		if err != nil {
			t.Fatal(err)
		}
		taken := func(p certs.Pair) bool {
			old := c.Certificate().Leaf
			must(p, errors.Join(os.Rename(p.Key, files.Key), os.Rename(p.Cert, files.Cert)))
			return !c.Certificate().Leaf.Equal(old)
		}
		if taken(issue(ca, -time.Minute)) {
			t.Error("an expired certificate is used")
		}
		time.Sleep(time.Minute)
		if c.Certificate(); strings.Count(log.String(), "has expired") != 1 {
			t.Errorf("want one warning of the expired certificate: %s", &log)
		}
		if taken(issue(other, time.Hour)) {
			t.Error("a certificate of another CA is used")
		}
		if !taken(issue(ca, time.Hour)) {
			t.Error("a valid certificate is not used")
		}
		time.Sleep(3 * time.Hour) // by this clock, all have expired
		if taken(late) {
			t.Error("a wrong clock lets a certificate of another CA in")
		}
	})
}

func TestReadRevoked(t *testing.T) {
	path := filepath.Join(t.TempDir(), "revoked")
	for text, wrong := range map[string]string{
		"":                                     "",
		"# nobody\n\n":                         "",
		"member m4 # stolen\nserial 0A:ff\r\n": "",
		"member\n":                             "line 1",
		"member m1\nserial xyz\n":              "line 2",
		"m4\n":                                 "line 1",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := ReadRevoked(path, nil, hclog.NewNullLogger())
		if (err != nil) != (wrong != "") || err != nil && !strings.Contains(err.Error(), wrong) {
			t.Errorf("%q: %v", text, err)
		}
		if !strings.Contains(text, "m4 #") {
			continue
		}
		chain := []*x509.Certificate{{SerialNumber: big.NewInt(7)}, {SerialNumber: big.NewInt(0xaff)}}
		if !errors.Is(r.Check("m4", nil), transport.ErrRevoked) ||
			!errors.Is(r.Check("m1", chain), transport.ErrRevoked) || r.Check("m1", chain[:1]) != nil {
			t.Errorf("%q: the wrong ones are revoked", text)
		}
	}
	if _, err := ReadRevoked(path+"?", nil, hclog.NewNullLogger()); err == nil {
		t.Error("a list that is missing is taken for an empty one")
	}
}
