package pki

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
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
	roots reloader[authorities]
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
	c.roots.read = func() (*authorities, error) { return readAuthorities(f.CA, c.roots.last.Load()) }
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
func (c *Set) Roots() *x509.CertPool { return c.reloadRoots().pool }

func (c *Set) reloadRoots() *authorities {
	roots, err := c.roots.get()
	if err != nil && c.roots.isNew(err.Error()) {
		c.log.Warn("CA file cannot be used: the last one stays in use", "error", err)
	}
	return roots
}

// Certificate reloads and returns the TLS certificate. If its files cannot be used, it logs a
// warning and returns the last good one.
func (c *Set) Certificate() *tls.Certificate {
	cert, err := c.cert.get()
	if err != nil && c.cert.isNew(err.Error()) {
		c.log.Warn("certificate cannot be used: the last one stays in use", "error", err)
	}
	first := c.ownFirstToExpire(cert)
	if end := first.NotAfter; err == nil && time.Until(end) < expiresSoon && c.cert.isNew(end.String()) {
		c.log.Warn("certificate expires soon: replace its files, no restart is needed",
			"subject", first.Subject.CommonName, "expires", end.Format(time.RFC3339))
	}
	return cert
}

// Expiry reloads the files, and returns the first expiry in the chain of the certificate: that of
// the certificate itself, of an intermediate CA, or of the root.
func (c *Set) Expiry() time.Time {
	c.reloadRoots()
	return c.ownFirstToExpire(c.Certificate()).NotAfter
}

// ownFirstToExpire returns the certificate in the chain of cert that expires first, or has expired.
func (c *Set) ownFirstToExpire(cert *tls.Certificate) *x509.Certificate {
	chain, _ := parseChain(cert) // the leaf remains, and peers report the rest
	first, err := c.verify(chain)
	if err != nil {
		// An expired root is in no chain now, but it was when the certificate was issued.
		first, err = firstToExpire(chain, c.Roots(), cert.Leaf.NotBefore)
	}
	if err != nil {
		return slices.MinFunc(chain, compareExpiry)
	}
	return first
}

// verify is firstToExpire with the trusted CAs at the present time. It reads no file and checks no
// signature for a chain that has passed before, and has not expired.
func (c *Set) verify(chain []*x509.Certificate) (*x509.Certificate, error) {
	now := time.Now()
	if first := c.roots.last.Load().cached(chain[0]); first != nil && !now.After(first.NotAfter) {
		return first, nil
	}
	roots := c.reloadRoots() // the chain may be that of a CA which was added a moment ago
	first, err := firstToExpire(chain, roots.pool, now)
	if err == nil {
		roots.remember(chain[0], first)
	}
	return first, err
}

// checkPeer returns an error if the peer of an open connection is no longer trusted, because a
// certificate in its chain has expired, or its CA was dropped.
func (c *Set) checkPeer(chain []*x509.Certificate, isMember bool) error {
	_, err := c.verify(chain)
	if err == nil || !isMember {
		return err
	}
	// If this member's own certificate fails too, its CA file or its clock is probably wrong. No new
	// connection can be made then, so closing those between members would stop the cluster. Its
	// files count, because no handshake may have read them since they were renewed.
	own, _ := parseChain(c.Certificate())
	if _, rejected := c.verify(own); rejected != nil {
		return nil
	}
	return err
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
	chain, err := parseChain(cert)
	if err == nil {
		_, err = firstToExpire(chain, roots, at)
	}
	return err
}

// parseChain returns the leaf of cert, and the intermediate CAs that its file has.
func parseChain(cert *tls.Certificate) ([]*x509.Certificate, error) {
	between, err := x509.ParseCertificates(slices.Concat(cert.Certificate[1:]...))
	return append([]*x509.Certificate{cert.Leaf}, between...), err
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
