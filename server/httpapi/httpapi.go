// Package httpapi serves the HTTP API of a member from an application's own HTTP server. It has
// all the routes that the `cluster` command uses, so `cluster status`, `cluster change plan` and
// `cluster actors show` work with the application and its actor types:
//
//	h := httpapi.New(node, httpapi.Options{Allow: rights})
//	mux.Handle("/chainmail/", http.StripPrefix("/chainmail", h))
//	server.RegisterOnShutdown(h.Close)
//
//	cluster --http-addr http://127.0.0.1:8080/chainmail status
//
// The web console is at /chainmail/ui/. Loading the page needs no rights. The data that it shows
// and the actions that it offers need the viewer's rights, from the application's own login or
// from a token.
//
// Set chainmail.Config.HTTPAddr to the address including the prefix, here
// 127.0.0.1:8080/chainmail. Commands that contact other members find them by this address.
// docs/reference/routes.md describes the routes.
//
// Method, JSON, Log and Error help with the application's own routes.
package httpapi

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"chainmail"
	"chainmail/internal/api"
	"chainmail/server/metrics"
)

// Right is the access level of a request's sender. Each right includes the lower ones.
type Right uint8

// The rights, from lowest to highest.
const (
	Open    Right = iota // only health checks: /livez and /readyz
	Read                 // read keys and the cluster's state
	Write                // call methods that change keys
	Operate              // change the cluster, and call private methods
)

// rights converts the public access levels of this package to those of the internal API server.
var rights = map[Right]api.Right{Open: api.Open, Read: api.Read, Write: api.Write, Operate: api.Operate}

// Options configure a Handler. Only Allow is required.
type Options struct {
	// Allow authorizes a request by returning the right of its sender. The application chooses
	// how, for example by a session or a token. If the application authorizes all requests before
	// they reach the Handler, Allow can always return Operate. It must be safe for concurrent use.
	//
	// If the request calls an actor, r.PathValue("type") and r.PathValue("method") name the
	// method. Allow can thus permit individual methods, by returning Write for them and Open
	// otherwise. If a request sets a cron job or the offsets of a subscriber, Allow is called again
	// with the method of the job, or with "seek".
	Allow func(r *http.Request) Right
	// Hosts are the host names of the application's server, for example shop.example. Requests
	// with another Host header are refused, to prevent DNS rebinding attacks. Loopback names and
	// the connection's local address are always allowed.
	Hosts []string
	// Origins are the origins that may make cross-origin (CORS) requests to the API, for example
	// https://shop.example. Same-origin requests are always allowed.
	Origins []string
	// AllowLeave lets `cluster leave` remove this member. Set it if the program stops when Node.Done
	// is closed. By default, the request is refused.
	AllowLeave bool
}

// Handler serves the API. It is safe for concurrent use.
type Handler struct{ server *api.Server }

// New returns a handler with all routes. It can be mounted under any prefix with http.StripPrefix.
// New panics if Options.Allow is nil, because there is no safe default for who may change the
// cluster. It also panics if no request could match one of Hosts or Origins.
func New(node *chainmail.Node, o Options) *Handler {
	if o.Allow == nil {
		panic("httpapi: Options.Allow is nil; return httpapi.Operate from it if everybody who reaches the handler may do everything")
	}
	allow := func(r *http.Request) api.Right { return rights[o.Allow(r)] }
	registry := prometheus.NewRegistry()
	registry.MustRegister(metrics.Collector(node))
	in := api.Options{Allow: allow, Metrics: registry}
	if o.AllowLeave {
		in.Leave = func(uint64) {} // the member follows the Raft log by itself
	}
	for _, h := range o.Hosts {
		if h == "" || strings.ContainsAny(h, "/*@ ") {
			panic(fmt.Sprintf("httpapi: Options.Hosts contains %q; write a host name, such as shop.example", h))
		}
		in.Hosts = append(in.Hosts, api.HostName(h))
	}
	for _, p := range o.Origins {
		if !isOrigin(p) {
			panic(fmt.Sprintf("httpapi: Options.Origins contains %q; write scheme and host without a default port, "+
				"as in https://shop.example", p))
		}
		in.Origins = append(in.Origins, strings.ToLower(p))
	}
	return &Handler{api.NewServer(node, in)}
}

// ServeHTTP answers one request.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.server.ServeHTTP(w, r) }

// Close ends all event streams and blocking queries (long polls), which would otherwise delay
// http.Server.Shutdown for minutes. Other requests continue. Close may be called more than once.
func (h *Handler) Close() { h.server.Close() }

// isOrigin reports whether a browser could send text as the header Origin, apart from its case.
func isOrigin(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Scheme == "https" && u.Port() == "443" || u.Scheme == "http" && u.Port() == "80" { // browsers omit these
		return false
	}
	return u.Host != "" && !strings.Contains(text, "*") && strings.EqualFold(u.Scheme+"://"+u.Host, text)
}
