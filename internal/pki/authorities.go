package pki

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
)

// maxVerified limits the cache of verified certificates. It is emptied when it is full.
const maxVerified = 4096

// authorities is one version of the CA file. It is safe for concurrent use.
type authorities struct {
	pem  []byte
	pool *x509.CertPool

	// verified has the results of firstToExpire by the DER of the leaf. Each HTTP request needs one,
	// and checking signatures would cost more than the request.
	mu       sync.Mutex
	verified map[string]*x509.Certificate
}

// readAuthorities reads a CA file. If its content is that of last, it returns last with its cache.
func readAuthorities(path string, last *authorities) (*authorities, error) {
	pem, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if last != nil && bytes.Equal(pem, last.pem) {
		return last, nil
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s holds no certificate", path)
	}
	return &authorities{pem: pem, pool: pool, verified: map[string]*x509.Certificate{}}, nil
}

// cached returns what remember has stored for a leaf, or nil.
func (a *authorities) cached(leaf *x509.Certificate) *x509.Certificate {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.verified[string(leaf.Raw)]
}

// remember stores which certificate in the chain of a leaf expires first.
func (a *authorities) remember(leaf, first *x509.Certificate) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.verified) >= maxVerified {
		clear(a.verified)
	}
	a.verified[string(leaf.Raw)] = first
}

// firstToExpire verifies a leaf and the intermediate CAs behind it at the given time. It returns the
// certificate whose expiry ends the trust, which may be the root. Of several chains to the roots, the
// one that lasts longest counts.
func firstToExpire(chain []*x509.Certificate, roots *x509.CertPool, at time.Time) (*x509.Certificate, error) {
	// By default x509 requires the usage ServerAuth, which only the certificates of members have.
	o := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: at,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, between := range chain[1:] {
		o.Intermediates.AddCert(between)
	}
	chains, err := chain[0].Verify(o)
	if err != nil {
		return nil, withStableText(err)
	}
	ends := make([]*x509.Certificate, len(chains))
	for i, c := range chains {
		ends[i] = slices.MinFunc(c, compareExpiry)
	}
	return slices.MaxFunc(ends, compareExpiry), nil
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// withStableText replaces the errors of x509 that contain the current time, which would defeat the
// deduplication of log lines.
func withStableText(err error) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		x := invalid.Cert
		return fmt.Errorf("certificate %q has expired or is not valid yet: it is valid from %s to %s",
			x.Subject.CommonName, x.NotBefore.Format(time.RFC3339), x.NotAfter.Format(time.RFC3339))
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return errors.New("certificate is signed by an unknown authority, or its CA is not valid now")
	}
	return err
}
