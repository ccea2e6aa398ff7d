package command

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/internal/credentials"
	"chainmail/transport"
)

const (
	headerTimeout = 5 * time.Second
	bodyTimeout   = 30 * time.Second
	answerTimeout = bodyTimeout + api.MaxWait + bodyTimeout // from the header of a request to the end of its answer
	headerBytes   = 16 << 10
	httpDrain     = 3 * time.Second // for requests under way when the member stops
	idleGrace     = 500 * time.Millisecond
)

// httpServer returns the server of the API.
func (a *agent) httpServer(h http.Handler) *http.Server {
	a.callers = newCallers(a.log)
	a.callers.setLimit(a.cfg.HTTPConnections, descriptors())
	return &http.Server{Handler: h, ReadHeaderTimeout: headerTimeout, ReadTimeout: bodyTimeout, WriteTimeout: answerTimeout, MaxHeaderBytes: headerBytes, ConnState: a.callers.count,
		ErrorLog: a.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})}
}

// stopHTTP stops accepting requests and waits for running ones. From now on, each answer ends its
// connection. Unused connections are closed a moment later, because a request may already be on its
// way.
func (a *agent) stopHTTP() {
	a.stopOnce.Do(func() {
		a.api.Leaving()
		a.api.Close()
		for end := time.Now().Add(idleGrace); a.callers.open() > 0 && time.Now().Before(end); {
			time.Sleep(idleGrace / 50)
		}
		ctx, done := context.WithTimeout(context.Background(), httpDrain)
		defer done()
		if a.http.Shutdown(ctx) != nil {
			a.http.Close()
		}
		a.serving.Wait()
	})
}

// announced returns the API's address for other members: the bound host, or the advertised one if
// the bound host is a wildcard.
func announced(bound net.Addr, advertise string) string {
	host, port, err := net.SplitHostPort(bound.String())
	if err != nil {
		return ""
	}
	if ip := net.ParseIP(host); ip == nil || !ip.IsUnspecified() {
		return bound.String()
	}
	if h, _, err := net.SplitHostPort(advertise); err == nil {
		advertise = h
	}
	if advertise == "" {
		advertise, _ = os.Hostname()
	}
	return net.JoinHostPort(advertise, port)
}

// hosts returns the names that callers may use for the API: the configured ones, and the addresses
// that other members know.
func (a *agent) hosts() []string {
	var out []string
	for _, h := range append([]string{a.cfg.Node.HTTPAddr, a.cfg.HTTPBind, a.cfg.Node.Advertise}, a.cfg.Hosts...) {
		out = append(out, api.HostName(h))
	}
	return out
}

// credentials returns the member's certificate and CAs, or nil without TLS. As at the cluster port,
// the certificate of another member does not replace this member's own.
func (a *agent) credentials() (*credentials.Set, error) {
	t := a.cfg.Node.TLS
	if t.CAFile == "" {
		return nil, nil
	}
	rule := transport.TLS{Cluster: cmp.Or(a.cfg.Node.ClusterName, transport.DefaultCluster), AnyRole: t.AnyRole}
	mine := func(c *x509.Certificate) error { return rule.Check(c, a.node.ID()) }
	return credentials.Load(credentials.Files{CA: t.CAFile, Cert: t.CertFile, Key: t.KeyFile}, mine, a.log)
}

// certifies returns the cluster name that callers' certificates must have, or "" if certificates
// give no rights.
func certifies(c chainmail.Config) string {
	if c.TLS.CAFile == "" || c.TLS.AnyRole {
		return ""
	}
	return c.ClusterName
}

// secure wraps a listener in TLS. Callers need a certificate of the CA, unless tokens identify
// them.
func secure(l net.Listener, c *credentials.Set, tokens bool) net.Listener {
	auth := tls.RequireAndVerifyClientCert
	if tokens {
		auth = tls.VerifyClientCertIfGiven
	}
	return tls.NewListener(l, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{MinVersion: tls.VersionTLS13, ClientAuth: auth, ClientCAs: c.Roots(), SessionTicketsDisabled: true, NextProtos: []string{"http/1.1"},
			Certificates: []tls.Certificate{*c.Certificate()}}, nil
	}})
}
