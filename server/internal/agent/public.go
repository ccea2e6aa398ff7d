package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	"chainmail/internal/actors/calls"
	"chainmail/internal/member"
)

// setUpApplication calls Program.Setup, and serves its routes at public_addr. They share neither a
// port nor a connection limit with the API. So a proxy in front of them cannot expose the API, and
// their callers cannot lock operators out.
func (a *agent) setUpApplication(ctx context.Context) error {
	if a.program.Setup == nil {
		if a.cfg.PublicAddr != "" {
			return errors.New("public_addr is set, but this program has no routes of its own; remove the setting")
		}
		return nil
	}
	routes := http.NewServeMux()
	if err := a.program.Setup(ctx, a.node, routes); err != nil {
		return err
	}
	if a.cfg.PublicAddr == "" {
		a.log.Warn("routes of the application are not served; to serve them, set public_addr or --public-addr")
		return nil
	}
	l, err := net.Listen("tcp", a.cfg.PublicAddr)
	if err != nil {
		return fmt.Errorf("public_addr: %v; choose another address", err) // not %w: startHint names other ports
	}
	callers := newConnLimiter(a.log, &a.budget.HTTPHeaders, a.affordableConnections(a.cfg.HTTPConnections))
	measures := member.Of(a.node).Caller.Measures
	a.public = a.newHTTPServer(withHold(callers, measures, withStreamsUntil(ctx, routes)), callers)
	a.serve(a.public, limitedListener{l, callers})
	a.log.Info("routes of the application are served", "http", l.Addr().String())
	return nil
}

// withHold protects the requests of h from eviction, and refuses those beyond the limits of callers.
// It records refusals in measures, which may be nil.
func withHold(callers *connLimiter, measures *calls.Measures, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !callers.hold(r) {
			measures.Refuse("", "", "too many HTTP requests are in progress at public_addr; raise limits.http_connections")
			http.Error(w, "too many requests are in progress; try again later", http.StatusTooManyRequests)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// withStreamsUntil cancels the event streams of h when running ends, because they would delay the
// shutdown.
func withStreamsUntil(running context.Context, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.Header.Get("Accept"), "text/event-stream") {
			ctx, cancel := context.WithCancel(r.Context())
			defer cancel()
			defer context.AfterFunc(running, cancel)()
			r = r.WithContext(ctx)
		}
		h.ServeHTTP(w, r)
	})
}
