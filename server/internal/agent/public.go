package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"chainmail/internal/member"
)

// setUpApplication calls Program.Setup, and makes the server for its routes. They share neither a
// port nor a connection limit with the API. So a proxy in front of them cannot expose the API, and
// their callers cannot lock operators out.
func (a *agent) setUpApplication(ctx context.Context) error {
	if a.program.Setup == nil {
		if a.cfg.PublicAddr != "" {
			return errors.New(`"public_addr" is set, but this program has no routes of its own; remove the setting`)
		}
		return nil
	}
	routes := http.NewServeMux()
	if err := a.program.Setup(ctx, a.node, routes); err != nil {
		return err
	}
	if a.cfg.PublicAddr == "" {
		a.log.Warn(`routes of the application are not served; to serve them, set "public_addr" or --public-addr`)
		return nil
	}
	l, err := net.Listen("tcp", a.cfg.PublicAddr)
	if err != nil {
		return fmt.Errorf("public_addr: %v; choose another address", err) // not %w: startHint names other ports
	}
	s := a.newHTTPServer(ctx, l, routes, a.affordableConnections(a.cfg.HTTPConnections))
	if a.program.ConfigureHTTP != nil {
		a.program.ConfigureHTTP(s.Server)
	}
	// To ignore these would serve at another address, without encryption, or http.DefaultServeMux.
	if s.Addr != "" || s.TLSConfig != nil || s.Handler == nil {
		l.Close()
		return errors.New("ConfigureHTTP must keep a Handler, and set neither Addr nor TLSConfig; " +
			`set "public_addr", and put a proxy in front of it for TLS`)
	}
	s.Handler = holdingAll(s.Handler)
	s.measures = member.Of(a.node).Caller.Measures
	a.public = s
	return nil
}

// holdingAll protects the requests of h from eviction, and refuses those beyond the limits of their server.
func holdingAll(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x, admit := exchangeOf(r), hold
		if isEventStream(r.Header.Get("Accept")) { // its handler may wait for the first event before it answers
			x.endAtStop()
			if r.Method == http.MethodGet {
				admit = holdStream
			}
		}
		if !admit(r) {
			x.server.refuse(w)
			return
		}
		h.ServeHTTP(w, r)
	})
}
