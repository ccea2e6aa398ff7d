package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Files names the files of a certificate, in PEM format.
type Files struct{ CA, Cert, Key string }

// Set holds a certificate and the trusted CAs. The files are reloaded at each handshake. During a
// rotation, the certificate file and the key file briefly do not match. The last valid pair is
// used in that case.
type Set struct {
	log   hclog.Logger
	roots reloader[x509.CertPool]
	cert  reloader[tls.Certificate]
}

// expiresSoon is how long before a certificate expires the member starts to warn.
const expiresSoon = 7 * 24 * time.Hour

// Load reads a TLS certificate, its key and the trusted CAs from the files in f, or only the CAs
// if f names no certificate and key. It returns an error if the files cannot be used, or if the
// function check rejects the certificate. check may be nil. It is also called for each certificate
// that is reloaded later.
//
// Load accepts a certificate that Verify would reject, because the clock may be wrong at startup.
func Load(f Files, check func(*x509.Certificate) error, log hclog.Logger) (*Set, error) {
	c := &Set{log: log}
	c.roots.read = func() (*x509.CertPool, error) {
		pem, err := os.ReadFile(f.CA)
		if err != nil {
			return nil, err
		}
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s holds no certificate", f.CA)
		}
		return pool, nil
	}
	c.cert.read = func() (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(f.Cert, f.Key)
		if err != nil {
			return nil, fmt.Errorf("certificate %s with key %s: %w", f.Cert, f.Key, err)
		}
		if check != nil {
			if err := check(pair.Leaf); err != nil {
				return nil, fmt.Errorf("%s: %w", f.Cert, err)
			}
		}
		// A reload must not replace a working certificate with one that peers would reject.
		if err := c.mayReplace(&pair); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Cert, err)
		}
		return &pair, nil
	}
	if _, err := c.roots.get(); err != nil {
		return nil, fmt.Errorf("config: tls.ca_file: %w", err)
	}
	if f.Cert == "" && f.Key == "" {
		return c, nil
	}
	if _, err := c.cert.get(); err != nil {
		return nil, fmt.Errorf("config: tls: %w", err)
	}
	return c, nil
}

// Roots returns the trusted CAs.
func (c *Set) Roots() *x509.CertPool {
	pool, err := c.roots.get()
	if err != nil && c.roots.isNew(err.Error()) {
		c.log.Warn("CA file cannot be used: the last one stays in use", "error", err)
	}
	return pool
}

// Certificate reloads and returns the TLS certificate. If its files cannot be used, it logs a
// warning and returns the last good one.
func (c *Set) Certificate() *tls.Certificate {
	cert, err := c.cert.get()
	if err != nil && c.cert.isNew(err.Error()) {
		c.log.Warn("certificate cannot be used: the last one stays in use", "error", err)
	}
	if end := cert.Leaf.NotAfter; err == nil && time.Until(end) < expiresSoon && c.cert.isNew(end.String()) {
		c.log.Warn("certificate expires soon: replace its files, no restart is needed", "expires", end.Format(time.RFC3339))
	}
	return cert
}

// mayReplace returns an error if next must not replace the current certificate, because peers
// would reject it. The current certificate is verified as of its NotBefore time, because the clock
// may be wrong.
func (c *Set) mayReplace(next *tls.Certificate) error {
	last := c.cert.last.Load()
	if last == nil || last.Leaf.Equal(next.Leaf) {
		return nil
	}
	roots := c.Roots()
	if Verify(last, roots, last.Leaf.NotBefore) != nil {
		return nil // the CA file rejects the current certificate too, so it cannot judge the next
	}
	return Verify(next, roots, time.Now())
}

// Verify returns an error unless cert has a chain to one of the roots that is valid at time at.
func Verify(cert *tls.Certificate, roots *x509.CertPool, at time.Time) error {
	// By default x509 requires the usage ServerAuth, which only the certificates of members have.
	o := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: at,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, der := range cert.Certificate[1:] {
		between, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		o.Intermediates.AddCert(between)
	}
	_, err := cert.Leaf.Verify(o)
	if err == nil {
		return nil
	}
	// x509 errors contain the current time, which would defeat the deduplication of log lines.
	// Return errors with a stable text instead.
	var invalid x509.CertificateInvalidError
	if errors.As(err, &invalid) && invalid.Reason == x509.Expired {
		x := invalid.Cert
		return fmt.Errorf("certificate %q has expired or is not valid yet: it is valid from %s to %s",
			x.Subject.CommonName, x.NotBefore.Format(time.RFC3339), x.NotAfter.Format(time.RFC3339))
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return errors.New("certificate is signed by an unknown authority, or its CA is not valid now")
	}
	return err
}

// reloader reloads a certificate or a CA pool from its file at each use, and caches the last one
// that loaded successfully.
type reloader[T any] struct {
	read   func() (*T, error)
	last   atomic.Pointer[T]
	logged atomic.Pointer[string] // the last text that was logged

	isReading atomic.Bool
}

// get reloads the certificate or CA pool from its file. If that fails, it returns the last good
// one together with the error.
func (r *reloader[T]) get() (*T, error) {
	// Otherwise each connection could take a second file descriptor during its handshake.
	if r.isReading.Swap(true) {
		return r.last.Load(), nil
	}
	defer r.isReading.Store(false)
	v, err := r.read()
	if err != nil {
		return r.last.Load(), err
	}
	r.last.Store(v)
	return v, nil
}

// isNew reports whether a warning differs from the previous one, so that it is not logged at each
// reload. It records text for the next call.
func (r *reloader[T]) isNew(text string) bool {
	old := r.logged.Swap(&text)
	return old == nil || *old != text
}
