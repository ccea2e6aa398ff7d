package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
)

// DefaultCluster is the cluster name that is used if none is configured. Members and clients must
// use the same name.
const DefaultCluster = "default"

// TLS configures mutual TLS. A certificate identifies its holder by the URI chainmail://<cluster
// name>/<role>/<member id>, where the role is member, client, admin or metrics. Clients may only
// open connections of class client. The last two roles are for the HTTP API.
type TLS struct {
	Cluster string // the cluster's name, as in the certificates
	// Roots and Certificate are called for each handshake, so that renewed certificates are used
	// without a restart.
	Roots       func() *x509.CertPool
	Certificate func() *tls.Certificate
	// AnyRole accepts certificates without the URI if Roots has signed them. It is for networks
	// whose CA signs certificates only for this cluster.
	AnyRole bool
}

const alpn = "chainmail/1"

// The roles that a certificate can give its holder: a member of the cluster, a user of the HTTP
// admin API, a client, or a scraper of metrics.
const (
	RoleMember  = "member"
	RoleAdmin   = "admin"
	RoleClient  = "client"
	RoleMetrics = "metrics"
)

// Roles returns all roles that a certificate can give its holder.
func Roles() []string { return []string{RoleMember, RoleAdmin, RoleClient, RoleMetrics} }

// Name returns the URI that identifies the given cluster, role and id in a certificate. It returns
// an error if members would not accept that URI.
func Name(cluster, role, id string) (*url.URL, error) {
	u := &url.URL{Scheme: "chainmail", Host: cluster, Path: "/" + role + "/" + id}
	// Read the URI back as a member would.
	parsed, err := url.Parse(u.String())
	if err == nil {
		parsedRole, parsedID, ok := (&TLS{Cluster: cluster}).parseName(parsed)
		roundTrips := ok && parsedRole == role && parsedID == id
		if roundTrips && cluster != "" && slices.Contains(Roles(), role) {
			return u, nil
		}
	}
	return nil, fmt.Errorf("no certificate can name %s %q of cluster %q: "+
		"the role is one of %s, an id has no slash, and the name of the cluster is written like a host name",
		role, id, cluster, strings.Join(Roles(), ", "))
}

// clientAuth returns the listener's policy for the certificates of dialers. With AnyClient they are
// optional, because TLS cannot tell a client from a member.
func (c *Config) clientAuth() tls.ClientAuthType {
	if c.AnyClient != nil {
		return tls.VerifyClientCertIfGiven
	}
	return tls.RequireAndVerifyClientCert
}

// server returns the listener's TLS configuration.
func (t *TLS) server(auth tls.ClientAuthType) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ClientAuth: auth, ClientCAs: t.Roots(),
		SessionTicketsDisabled: true, NextProtos: []string{alpn}, VerifyConnection: checkALPN,
		Certificates: []tls.Certificate{*t.Certificate()},
	}
}

// checkALPN rejects a peer that did not negotiate this package's ALPN protocol. By itself,
// crypto/tls accepts a peer that offers no protocol.
func checkALPN(cs tls.ConnectionState) error {
	if cs.NegotiatedProtocol != alpn {
		return fmt.Errorf("tls: protocol %q, not %q: %w", cs.NegotiatedProtocol, alpn, ErrProtocol)
	}
	return nil
}

func (t *TLS) client() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{alpn},
		// Unlike Certificates, this callback sends the certificate even if the listener will not
		// accept it, so the listener can report what is wrong with it.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return t.Certificate(), nil
		},
		// Members are identified by URI, not by host name, so VerifyConnection checks the chain.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			if err := checkALPN(cs); err != nil {
				return err
			}
			if len(cs.PeerCertificates) == 0 {
				return fmt.Errorf("the listener has no certificate: %w", ErrWrongMember)
			}
			o := x509.VerifyOptions{Roots: t.Roots(), Intermediates: x509.NewCertPool(),
				KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
			for _, c := range cs.PeerCertificates[1:] {
				o.Intermediates.AddCert(c)
			}
			_, err := cs.PeerCertificates[0].Verify(o)
			return err
		},
	}
}

// peerCertificates returns the certificate chain of a connection's peer, or nil without TLS.
func peerCertificates(conn net.Conn) []*x509.Certificate {
	if tc, ok := conn.(*tls.Conn); ok {
		return tc.ConnectionState().PeerCertificates
	}
	return nil
}

// certificateError wraps the error of a TLS connection in ErrCertificate, unless it is a network
// error or comes from an HTTP server.
func certificateError(err error) error {
	var op *net.OpError
	var network net.Error
	var plain tls.RecordHeaderError
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &plain):
		noTLS := fmt.Errorf("the dialer uses TLS and the listener does not: %w", ErrCertificate)
		return cmp.Or(httpError(plain.RecordHeader[:]), noTLS)
	case isOtherProtocol(err):
		return errHTTPListener
	case errors.As(err, &op) && op.Op == "remote error":
		return fmt.Errorf("%w by the other side: %w", ErrCertificate, err)
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		// x509's text contains the current time, which would defeat log deduplication.
		c := invalid.Cert
		return fmt.Errorf("%w: it has expired or is not valid yet: it is valid from %s to %s",
			ErrCertificate, c.NotBefore.Format(time.RFC3339), c.NotAfter.Format(time.RFC3339))
	case errors.As(err, &network), isAny(err, io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, context.Canceled):
		return err
	}
	return fmt.Errorf("%w: %w", ErrCertificate, err)
}

// refuseTLS returns the error for a TLS handshake that failed at the listener. If the dialer does
// not use TLS, refuseTLS also tells it so in plaintext.
func (h *handshake) refuseTLS(err error) error {
	var plain tls.RecordHeaderError
	if errors.As(err, &plain) && plain.Conn != nil {
		noTLS := fmt.Errorf("the listener uses TLS and the dialer does not: %w", ErrProtocol)
		return h.refuse(cmp.Or(httpError(plain.RecordHeader[:]), noTLS))
	}
	return certificateError(err)
}

// Check returns an error that matches ErrWrongMember unless c identifies the given member. A
// listener calls it with the id that a peer claims. With AnyRole, it accepts every certificate.
func (t *TLS) Check(c *x509.Certificate, member string) error { return t.check(c, RoleMember, member) }

// check returns an error unless the certificate names this cluster and the given role and ID.
func (t *TLS) check(c *x509.Certificate, role, id string) error {
	if t.AnyRole {
		return nil
	}
	why := "it has no URI chainmail://CLUSTER_NAME/ROLE/ID; create one with: cluster tls cert"
	for _, u := range c.URIs {
		itsRole, itsID, ok := t.parseName(u)
		switch {
		case ok && itsRole == role && itsID == id:
			return nil
		case !ok:
			why = fmt.Sprintf("it is for %q, and this is cluster %q", u, t.Cluster)
		case itsRole != role:
			why = fmt.Sprintf("its role is %q, and a %s needs %q", itsRole, role, role)
		default:
			why = fmt.Sprintf("it belongs to %s %q", role, itsID)
		}
	}
	return fmt.Errorf("certificate of %s %q: %s: %w", role, id, why, ErrWrongMember)
}

// parseName returns the role and the id in a certificate's URI. It returns false if the URI has
// another form or names another cluster.
func (t *TLS) parseName(u *url.URL) (role, id string, ok bool) {
	hasExtraParts := u.User != nil || u.RawQuery != "" || u.ForceQuery || u.Fragment != ""
	if u.Scheme != "chainmail" || u.Host != t.Cluster || hasExtraParts {
		return "", "", false
	}
	path, ok := strings.CutPrefix(u.Path, "/")
	if !ok {
		return "", "", false
	}
	role, id, ok = strings.Cut(path, "/")
	return role, id, ok && id != "" && !strings.Contains(id, "/")
}

// ClientID returns the client id in c. It returns an error that matches ErrWrongMember if c is not
// a client certificate for the given cluster.
func ClientID(c *x509.Certificate, cluster string) (string, error) {
	t := TLS{Cluster: cluster}
	for _, u := range c.URIs {
		if role, id, ok := t.parseName(u); ok && role == RoleClient {
			return id, nil
		}
	}
	return "", fmt.Errorf("%w: the certificate is for %v, not for a client of %q; "+
		"create one with: cluster tls cert NAME --role %s", ErrWrongMember, c.URIs, cluster, RoleClient)
}
