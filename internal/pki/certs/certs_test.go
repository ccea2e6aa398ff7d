package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// newCA creates a CA in a temporary directory.
func newCA(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if _, err := CreateCA(dir, CALifetime); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestCreate(t *testing.T) {
	dir := newCA(t)
	ca, err := tls.LoadX509KeyPair(CA(dir).Cert, CA(dir).Key)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Leaf)
	for _, role := range []string{"member", "admin", "client"} {
		files, err := Create(dir, dir,
			Request{Cluster: "prod", Role: role, ID: role + "1", Hosts: []string{"host1", "10.0.0.1"}, Lifetime: CertLifetime})
		if err != nil {
			t.Fatal(err)
		}
		c, err := tls.LoadX509KeyPair(files.Cert, files.Key)
		if err != nil {
			t.Fatal(err)
		}
		if got, want := c.Leaf.URIs[0].String(), "chainmail://prod/"+role+"/"+role+"1"; len(c.Leaf.URIs) != 1 || got != want {
			t.Errorf("the URI is %s, not %s", got, want)
		}
		asClient := x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
		if _, err := c.Leaf.Verify(asClient); err != nil {
			t.Errorf("%s as a client: %v", role, err)
		}
		for _, host := range []string{"localhost", "127.0.0.1", "host1", "10.0.0.1"} {
			_, err := c.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
			if (err == nil) != (role == "member") {
				t.Errorf("%s as the server %s: %v", role, host, err)
			}
		}
		for _, key := range []string{files.Key, CA(dir).Key} {
			if info, err := os.Stat(key); err != nil || info.Mode() != 0o600 {
				t.Errorf("%s has mode %v, %v", key, info.Mode(), err)
			}
		}
	}
}

// A refused request leaves all files as they were.
func TestRefusals(t *testing.T) {
	dir := newCA(t)
	fine := Request{Cluster: "prod", Role: "member", ID: "a", Lifetime: CertLifetime}
	if _, err := Create(dir, dir, fine); err != nil {
		t.Fatal(err)
	}
	before := contents(t, dir)
	if _, err := CreateCA(dir, CALifetime); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second CA: %v", err)
	}
	for _, c := range []struct {
		name, want string
		set        func(*Request)
	}{
		{"a second time", "will not be overwritten", func(*Request) {}},
		{"the CA's name", "same names as the CA", func(r *Request) { r.ID = "ca" }},
		{"a slash", "an id has no slash", func(r *Request) { r.ID = "../b" }},
		{"no id", "no certificate can name", func(r *Request) { r.ID = "" }},
		{"unknown role", "one of member, admin, client", func(r *Request) { r.ID, r.Role = "b", "root" }},
		{"no cluster", "no certificate can name", func(r *Request) { r.ID, r.Cluster = "b", "" }},
		{"odd cluster", "written like a host name", func(r *Request) { r.ID, r.Cluster = "b", "a b" }},
		{"unreadable cluster", "would not be readable", func(r *Request) { r.ID, r.Cluster = "b", "a..b" }},
		{"longer than the CA", "shorter lifetime", func(r *Request) { r.ID, r.Lifetime = "b", CALifetime+time.Hour }},
	} {
		r := fine
		c.set(&r)
		if _, err := Create(dir, dir, r); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
	if after := contents(t, dir); !slices.Equal(before, after) {
		t.Errorf("files changed from %q to %q", before, after)
	}
	if _, err := Create(dir, t.TempDir(), fine); err == nil || !strings.Contains(err.Error(), "cluster tls ca") {
		t.Errorf("without a CA: %v", err)
	}
}

// After a crash between its renames, Renew has replaced only the key. The next call repairs that.
func TestRenewAfterCrash(t *testing.T) {
	ca, dir := newCA(t), t.TempDir()
	r := Request{Cluster: "prod", Role: "member", ID: "a", Lifetime: CertLifetime}
	files, errOld := Create(dir, ca, r)
	next, errNext := Create(t.TempDir(), ca, r)
	err := errors.Join(errOld, errNext, os.Rename(next.Key, files.Key), os.Rename(next.Cert, dir+"/a.new.pem"))
	if err != nil {
		t.Fatal(err)
	}
	if err := Renew(files.Cert, ca, CertLifetime); err != nil {
		t.Fatal(err)
	}
	if _, err := tls.LoadX509KeyPair(files.Cert, files.Key); err != nil {
		t.Error(err)
	}
	if left, _ := os.ReadDir(dir); len(left) != 2 {
		t.Errorf("the directory has %v", left)
	}

	r.ID = "a.new" // these files have the same names, but belong to another member
	if _, err := Create(dir, ca, r); err != nil {
		t.Fatal(err)
	}
	before := contents(t, dir)
	if err := Renew(files.Cert, ca, CertLifetime); err == nil || !slices.Equal(before, contents(t, dir)) {
		t.Errorf("files of another member were changed, or no error says so: %v", err)
	}
}

// contents returns the names and bytes of the files in a directory.
func contents(t *testing.T, dir string) (all []string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		b, err := os.ReadFile(dir + "/" + f.Name())
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, f.Name()+" "+string(b))
	}
	return all
}
