// Package certs creates the CA and the certificates of members, admins and clients. It writes PEM
// files, gives private keys the mode 0600, and overwrites a file only on request.
package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chainmail/internal/disk"
	"chainmail/transport"
)

// Default lifetimes of a CA and of a certificate.
const (
	CALifetime   = 10 * 365 * 24 * time.Hour
	CertLifetime = 365 * 24 * time.Hour
)

// backdate is how far NotBefore is backdated, to allow for clock skew between machines.
const backdate = time.Hour

const caName = "ca"

// Pair names the files of a certificate and its private key.
type Pair struct{ Cert, Key string }

func pairIn(dir, name string) Pair {
	return Pair{filepath.Join(dir, name+".pem"), filepath.Join(dir, name+"-key.pem")}
}

// CA returns the names of the files that CreateCA writes in dir.
func CA(dir string) Pair { return pairIn(dir, caName) }

// CreateCA writes a new CA to ca.pem and ca-key.pem in dir.
func CreateCA(dir string, lifetime time.Duration) (Pair, error) {
	now := time.Now()
	c := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "Chainmail CA of " + now.UTC().Format(time.DateTime)},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(lifetime),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	return create(c, CA(dir), nil)
}

// Request describes the certificate to issue for a member, an admin or a client.
type Request struct {
	Cluster   string // the cluster's name
	Role      string // one of transport.Roles
	ID        string // the member's id, or the name of an admin or client
	Hosts     []string
	Lifetime  time.Duration
	Overwrite bool // replace its files if they exist
}

// Create writes a certificate to ID.pem and ID-key.pem in dir, signed by the CA in caDir. The
// certificate is always valid for localhost. Request.Hosts are the other names and IP addresses of
// the member's HTTP API.
func Create(dir, caDir string, r Request) (Pair, error) {
	ca, err := load(CA(caDir))
	if err != nil {
		return Pair{}, err
	}
	name, err := transport.Name(r.Cluster, r.Role, r.ID)
	if err != nil {
		return Pair{}, err
	}
	if r.ID == caName {
		return Pair{}, fmt.Errorf("certificate for %q: its files would have the same names as the CA's; choose another id", r.ID)
	}
	c := &x509.Certificate{
		Subject: pkix.Name{CommonName: r.ID},
		URIs:    []*url.URL{name}, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if r.Role == transport.RoleMember {
		// Only members accept connections.
		c.ExtKeyUsage = append(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		addHosts(c, append([]string{"localhost", "127.0.0.1", "::1"}, r.Hosts...))
	}
	if err := setValidity(c, r.Lifetime, ca.Leaf); err != nil {
		return Pair{}, err
	}
	files := pairIn(dir, r.ID)
	if r.Overwrite {
		if isKey(files.Cert) { // such as that of the CA, for the ID ca-key
			return Pair{}, fmt.Errorf("%s is the key of another certificate; choose another id", files.Cert)
		}
		os.Remove(files.Cert) // create reports a file that is still there
		os.Remove(files.Key)
	}
	return create(c, files, &ca)
}

// setValidity sets the validity period of c. It returns an error if c would outlive its CA.
func setValidity(c *x509.Certificate, lifetime time.Duration, ca *x509.Certificate) error {
	now := time.Now()
	c.NotBefore, c.NotAfter = now.Add(-backdate), now.Add(lifetime)
	if c.NotAfter.After(ca.NotAfter) {
		return fmt.Errorf("certificate for %q would be valid until %s, but its CA expires on %s; "+
			"create a new CA or choose a shorter lifetime",
			c.Subject.CommonName, c.NotAfter.Format(time.DateOnly), ca.NotAfter.Format(time.DateOnly))
	}
	return nil
}

// Renew replaces the certificate in file, and its key, with new ones for the same subject and
// hosts, signed by the CA in caDir. The two files cannot be replaced atomically. If a crash leaves
// the new key with the old certificate, the next call repairs that.
func Renew(file, caDir string, lifetime time.Duration) error {
	ca, err := load(CA(caDir))
	if err != nil {
		return err
	}
	dir, name := filepath.Split(strings.TrimSuffix(file, ".pem"))
	files, next := pairIn(dir, name), pairIn(dir, name+".new")
	if _, err := tls.LoadX509KeyPair(next.Cert, files.Key); err == nil { // left by a crash
		if err := disk.Rename(next.Cert, files.Cert); err != nil {
			return err
		}
	}
	old, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil && isKey(files.Cert) {
		return fmt.Errorf("%s is a key, not a certificate; name the certificate, and its key is replaced with it", files.Cert)
	}
	if err != nil {
		return fmt.Errorf("read the certificate %s and its key %s: %w", files.Cert, files.Key, err)
	}
	if old.Leaf.IsCA {
		return fmt.Errorf("%s is a CA; create a new one in another folder with: cluster tls ca --dir NEW", file)
	}
	key, errKey := os.Stat(files.Key)
	cert, errCert := os.Stat(files.Cert)
	if err := errors.Join(errKey, errCert); err != nil {
		return err
	}
	c := &x509.Certificate{Subject: old.Leaf.Subject, URIs: old.Leaf.URIs, DNSNames: old.Leaf.DNSNames, IPAddresses: old.Leaf.IPAddresses,
		KeyUsage: old.Leaf.KeyUsage, ExtKeyUsage: old.Leaf.ExtKeyUsage}
	if err := setValidity(c, lifetime, ca.Leaf); err != nil {
		return err
	}
	if _, err := create(c, next, &ca); err != nil {
		return err
	}
	// Keep the modes, because a service may read the key through its group.
	if err := errors.Join(os.Chmod(next.Key, key.Mode()), os.Chmod(next.Cert, cert.Mode())); err != nil {
		return err
	}
	// The key comes first, because the repair above relies on that order.
	if err := disk.Rename(next.Key, files.Key); err != nil {
		return err
	}
	if err := disk.Rename(next.Cert, files.Cert); err != nil {
		return fmt.Errorf("only the key is new, so renew the certificate again: %w", err)
	}
	return nil
}

// isKey reports whether a file begins with a private key. The file name is not enough to decide,
// because an ID may itself end with -key.
func isKey(file string) bool {
	b, _ := os.ReadFile(file) // an unreadable file yields no PEM block
	block, _ := pem.Decode(b)
	return block != nil && strings.HasSuffix(block.Type, "PRIVATE KEY")
}

func addHosts(c *x509.Certificate, hosts []string) {
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip == nil {
			c.DNSNames = append(c.DNSNames, h)
		} else if !slices.ContainsFunc(c.IPAddresses, ip.Equal) {
			c.IPAddresses = append(c.IPAddresses, ip)
		}
	}
}

func load(p Pair) (tls.Certificate, error) {
	ca, err := tls.LoadX509KeyPair(p.Cert, p.Key)
	if errors.Is(err, os.ErrNotExist) {
		return ca, fmt.Errorf("there is no CA here: %w; create one with: cluster tls ca", err)
	}
	if err != nil {
		return ca, fmt.Errorf("read the CA %s and its key %s: %w", p.Cert, p.Key, err)
	}
	if !ca.Leaf.IsCA {
		return ca, fmt.Errorf("%s is not the certificate of a CA", p.Cert)
	}
	return ca, nil
}

// create generates a key and its certificate, and writes both. If ca is nil, the certificate is
// self-signed.
func create(c *x509.Certificate, files Pair, ca *tls.Certificate) (Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return files, err
	}
	c.SerialNumber, err = rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return files, err
	}
	parent, signer := c, any(key)
	if ca != nil {
		parent = ca.Leaf
		signer = ca.PrivateKey
	}
	cert, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), signer)
	if err != nil {
		return files, err
	}
	// CreateCertificate accepts names that the parser rejects, such as the cluster name "a..b".
	if _, err := x509.ParseCertificate(cert); err != nil {
		return files, fmt.Errorf("%s would not be readable: %w", files.Cert, err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return files, err
	}
	if err := disk.MkdirAll(filepath.Dir(files.Key), 0o755); err != nil {
		return files, err
	}
	if err := write(files.Key, "PRIVATE KEY", secret, 0o600); err != nil {
		return files, err
	}
	if err := write(files.Cert, "CERTIFICATE", cert, 0o644); err != nil {
		// write overwrites no file, so a key that is left behind would fail the next attempt.
		return files, errors.Join(err, os.Remove(files.Key))
	}
	return files, disk.SyncDir(filepath.Dir(files.Key))
}

// write creates a new PEM file. If writing fails, it removes the file.
func write(path, kind string, der []byte, mode os.FileMode) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if errors.Is(err, os.ErrExist) {
		return fmt.Errorf("%s exists and will not be overwritten; move it away or choose another directory: %w", path, err)
	}
	if err != nil {
		return err
	}
	if err := errors.Join(pem.Encode(f, &pem.Block{Type: kind, Bytes: der}), f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
