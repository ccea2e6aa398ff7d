package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/internal/actors/calls"
	"chainmail/internal/api"
	"chainmail/internal/descriptors"
	"chainmail/internal/pki"
	"chainmail/internal/watchdog"
	"chainmail/rpc"
	"chainmail/transport"
)

const (
	headerTimeout   = 5 * time.Second
	bodyTimeout     = 30 * time.Second
	responseTimeout = bodyTimeout + api.MaxWait + bodyTimeout // from reading the request header to the end of the response
	// idleTimeout outlasts the time for which proxies keep a connection, or their next request could meet its
	// close. That is 60 s for nginx and AWS, and 10 minutes for Google Cloud.
	idleTimeout    = 15 * time.Minute
	maxHeaderBytes = 8 << 10
	// maxHeaderFields bounds the memory of a complete header, which a stream may hold for days.
	maxHeaderFields = 100
	// httpDrain is how long a stopping member waits for requests in flight. It outlasts the default timeout of a call.
	httpDrain = 6 * time.Second
	idleGrace = 500 * time.Millisecond
)

// httpServer is the server of the API, or of an application's routes. It has timeouts and connection limits,
// keeps streams alive, and stops without failing a request.
type httpServer struct {
	*http.Server
	listener net.Listener
	callers  *connLimiter
	running  context.Context // streams end with it
	// isLeaving reports whether responses should close their connections.
	isLeaving func() bool
	measures  *calls.Measures // counts refusals; may be nil
}

// newHTTPServer returns a server for h, which calls hold or holdStream for the requests that it protects.
// Its streams end with running. The caller may adjust it, and then calls serve.
func (a *agent) newHTTPServer(running context.Context, l net.Listener, h http.Handler, limits connLimits) *httpServer {
	callers := newConnLimiter(a.log, &a.budget.HTTPHeaders, limits)
	return &httpServer{listener: limitedListener{l, callers}, callers: callers, running: running, Server: &http.Server{
		Handler: h, MaxHeaderBytes: maxHeaderBytes, MaxHeaderValueCount: maxHeaderFields + 1, // and Host
		ReadHeaderTimeout: headerTimeout, ReadTimeout: bodyTimeout, WriteTimeout: responseTimeout, IdleTimeout: idleTimeout,
		ErrorLog: a.log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}}
}

// serve runs s in the background, until stopHTTP. It wraps the handler and the hooks that s has.
func (a *agent) serve(s *httpServer, isLeaving func() bool) {
	s.isLeaving = isLeaving
	h, connState, connContext := s.Handler, s.ConnState, s.ConnContext
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer a.logPanic()
		s.handle(h, w, r)
	})
	s.ConnState = func(conn net.Conn, state http.ConnState) {
		trackState(conn, state)
		if connState != nil {
			connState(conn, state)
		}
	}
	s.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		if connContext != nil {
			ctx = connContext(ctx, conn)
		}
		return withConn(api.WithBudget(ctx, a.budget), conn)
	}
	a.serving.Go(func() {
		if err := s.Serve(s.listener); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			a.log.Error("http server ended", "error", err)
		}
	})
}

// logPanic, when deferred, logs the panic of a handler and lets it go on. net/http reports it only to
// ErrorLog, which is at the level debug because any stranger can fill it.
func (a *agent) logPanic() {
	p := recover()
	if p == nil {
		return
	}
	if err, _ := p.(error); !errors.Is(err, http.ErrAbortHandler) {
		a.log.Error("http handler has panicked", "error", p, "stack", string(debug.Stack()))
	}
	panic(p)
}

func (s *httpServer) handle(h http.Handler, w http.ResponseWriter, r *http.Request) {
	x := newExchange(s, w, r)
	defer x.finish()
	h.ServeHTTP(x, x.request)
	if !x.hasHeader && s.isLeaving() { // net/http answers 200 for the handler
		w.Header().Set("Connection", "close")
	}
}

// refuse answers a request for which there is no slot.
func (s *httpServer) refuse(w http.ResponseWriter) {
	s.measures.Refuse("", "", "too many HTTP requests or streams are in progress; raise limits.http_connections and limits.memory")
	// Otherwise net/http would wait for the body before it answers.
	w.Header().Set("Connection", "close")
	api.WriteError(w, fmt.Errorf("too many requests are in progress; try again later: %w", rpc.ErrOverloaded))
}

// A server accepts one connection for each memoryPerConnection bytes of limits.memory, and beside those one
// stream for each memoryPerStream bytes. Outside the budget, each takes up to an eighth of that.
const (
	memoryPerConnection = 512 << 10
	memoryPerStream     = 256 << 10
)

// affordableConnections lowers limits.http_connections to what the file descriptors and limits.memory
// allow for each server.
func (a *agent) affordableConnections(wanted int) connLimits {
	share := descriptors.Current().HTTP
	if a.cfg.PublicAddr != "" {
		share /= 2
	}
	if share < wanted {
		a.log.Warn("few file descriptors, so the API accepts fewer connections; "+descriptors.Remedy,
			"limit", descriptors.Limit(), "http_connections", share)
		wanted = share
	}
	return limitsFor(wanted, cmp.Or(a.node.Admin().Limits().Memory, watchdog.ProgramLimit()))
}

// limitsFor divides the connections of a server. memory is the limit in bytes, or 0 for none.
func limitsFor(connections int, memory int64) connLimits {
	// Streams leave the reserve, and as much again for requests.
	l := connLimits{total: connections, requests: connections, streams: connections - 2*max(connections/reserveDivisor, 1)}
	if memory > 0 {
		l.requests = min(l.requests, int(memory/memoryPerConnection))
		l.streams = min(l.streams, int(memory/memoryPerStream))
	}
	return l
}

// stop shuts the server down gracefully; its responses close their connections by now. Shutdown alone would
// drop the requests that are on their way. So idle connections, and then the last new ones, get up to
// idleGrace to send one. Then it waits up to httpDrain for running requests.
func (s *httpServer) stop() {
	s.awaitCallers(func(c connCounts) bool { return c == connCounts{} })
	s.listener.Close()
	s.awaitCallers(func(c connCounts) bool { return c[connNew] == 0 })
	ctx, done := context.WithTimeout(context.Background(), httpDrain)
	defer done()
	if s.Shutdown(ctx) != nil {
		s.Close()
	}
}

func (s *httpServer) awaitCallers(haveLeft func(connCounts) bool) {
	for end := time.Now().Add(idleGrace); !haveLeft(s.callers.counts()) && time.Now().Before(end); {
		time.Sleep(idleGrace / 50)
	}
}

// stopHTTP stops the HTTP servers. First, streams end, and every response starts to close its connection.
func (a *agent) stopHTTP() {
	a.stopOnce.Do(func() {
		a.api.Close()
		a.endApplication()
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
func advertisedAddr(bound *net.TCPAddr, advertise string) string {
	if !bound.IP.IsUnspecified() {
		return bound.String()
	}
	if h, _, err := net.SplitHostPort(advertise); err == nil {
		advertise = h
	}
	advertise = strings.Trim(advertise, "[]") // an IPv6 address without a port may have brackets too
	if advertise == "" {
		advertise, _ = os.Hostname()
	}
	return net.JoinHostPort(advertise, strconv.Itoa(bound.Port))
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
