package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/internal/descriptors"
	"chainmail/internal/pki"
	"chainmail/internal/watchdog"
	"chainmail/transport"
)

const (
	headerTimeout   = 5 * time.Second
	bodyTimeout     = 30 * time.Second
	responseTimeout = bodyTimeout + api.MaxWait + bodyTimeout // from reading the request header to the end of the response
	maxHeaderBytes  = 8 << 10
	httpDrain       = 3 * time.Second // how long a stopping member waits for requests in flight
	idleGrace       = 500 * time.Millisecond
)

// httpServer is an HTTP server with timeouts and a connection limit.
type httpServer struct {
	*http.Server
	callers *connLimiter
}

// newHTTPServer returns a server for h, which calls callers.hold for the requests that it protects.
func (a *agent) newHTTPServer(h http.Handler, callers *connLimiter) *httpServer {
	return &httpServer{callers: callers, Server: &http.Server{Handler: limitHeaderFields(h),
		ReadHeaderTimeout: headerTimeout, ReadTimeout: bodyTimeout, WriteTimeout: responseTimeout,
		MaxHeaderBytes: maxHeaderBytes, ConnState: callers.trackState, ConnContext: withConn,
		BaseContext: func(net.Listener) context.Context { return api.WithBudget(context.Background(), a.budget) },
		ErrorLog:    a.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})}}
}

// A server accepts one connection for each memoryPerConnection bytes of limits.memory. Outside the
// budget, a connection takes up to an eighth of that.
const memoryPerConnection = 512 << 10

// affordableConnections lowers limits.http_connections to what the file descriptors and limits.memory
// allow for each server.
func (a *agent) affordableConnections(wanted int) int {
	share := descriptors.Current().HTTP
	if a.cfg.PublicAddr != "" {
		share /= 2
	}
	if share < wanted {
		a.log.Warn("few file descriptors, so the API accepts fewer connections; "+descriptors.Remedy,
			"limit", descriptors.Limit(), "http_connections", share)
		wanted = share
	}
	if memory := cmp.Or(a.node.Admin().Limits().Memory, watchdog.ProgramLimit()); memory > 0 {
		return min(wanted, int(memory/memoryPerConnection))
	}
	return wanted
}

// stop shuts the server down gracefully. Idle connections stay open for up to idleGrace, because a
// request may already be on its way. Then it waits up to httpDrain for running requests.
func (s *httpServer) stop() {
	for end := time.Now().Add(idleGrace); s.callers.open() > 0 && time.Now().Before(end); {
		time.Sleep(idleGrace / 50)
	}
	ctx, done := context.WithTimeout(context.Background(), httpDrain)
	defer done()
	if s.Shutdown(ctx) != nil {
		s.Close()
	}
}

// serve runs s in the background, until stopHTTP.
func (a *agent) serve(s *httpServer, l net.Listener) {
	a.serving.Go(func() {
		if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			a.log.Error("http server ended", "error", err)
		}
	})
}

// stopHTTP stops the HTTP servers. First, every response of the API starts to close its connection.
func (a *agent) stopHTTP() {
	a.stopOnce.Do(func() {
		a.api.Close()
		if a.public != nil {
			a.serving.Go(a.public.stop)
		}
		a.http.stop()
		a.serving.Wait()
	})
}

// advertisedAddr returns the API address to advertise to other members. That is the bound address,
// unless its host is a wildcard. Then the host comes from the setting "advertise", or else from
// os.Hostname.
func advertisedAddr(bound net.Addr, advertise string) string {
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
	advertise = strings.Trim(advertise, "[]") // an IPv6 address without a port may have brackets too
	if advertise == "" {
		advertise, _ = os.Hostname()
	}
	return net.JoinHostPort(advertise, port)
}

// hosts returns the host names that the API accepts in the Host header: those of the member's
// advertised and bound addresses, and the configured ones.
func (a *agent) hosts() []string {
	var out []string
	for _, h := range append([]string{a.cfg.Node.HTTPAddr, a.cfg.HTTPBind, a.cfg.Node.Advertise}, a.cfg.Hosts...) {
		out = append(out, api.HostName(h))
	}
	return out
}

// credentials loads the member's certificate and CAs for the API, or returns nil without TLS. As
// on the cluster port, a certificate file that was issued for another member is not accepted.
func (a *agent) credentials() (*pki.Set, error) {
	t := a.cfg.Node.TLS
	if t.CAFile == "" {
		return nil, nil
	}
	rule := transport.TLS{Cluster: cmp.Or(a.cfg.Node.ClusterName, transport.DefaultCluster), AnyRole: t.AnyRole}
	mine := func(c *x509.Certificate) error { return rule.Check(c, a.node.ID()) }
	return pki.Load(pki.Files{CA: t.CAFile, Cert: t.CertFile, Key: t.KeyFile}, mine, a.log)
}

// certificateCluster returns the cluster name that client certificates must contain, or "" if
// certificates grant no rights.
func certificateCluster(c chainmail.Config) string {
	if c.TLS.CAFile == "" || c.TLS.AnyRole {
		return ""
	}
	return c.ClusterName
}

// listenTLS wraps a listener in TLS. Clients must present a certificate signed by the CA. If tokens
// is set, the certificate is optional, because clients can authenticate with a token.
func listenTLS(l net.Listener, c *pki.Set, tokens bool) net.Listener {
	auth := tls.RequireAndVerifyClientCert
	if tokens {
		auth = tls.VerifyClientCertIfGiven
	}
	return tls.NewListener(l, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		handshakeEnds := func(tls.ConnectionState) error { // the first header follows
			if limited, ok := hello.Conn.(*limitedConn); ok {
				limited.countReads(headerBlowUp)
			}
			return nil
		}
		return &tls.Config{MinVersion: tls.VersionTLS13, ClientAuth: auth, ClientCAs: c.Roots(), VerifyConnection: handshakeEnds,
			SessionTicketsDisabled: true, NextProtos: []string{"http/1.1"}, Certificates: []tls.Certificate{*c.Certificate()}}, nil
	}})
}
