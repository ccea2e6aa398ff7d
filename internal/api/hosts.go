package api

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// This file protects the API from malicious web pages. With DNS rebinding, a page points its own
// host name at a member's address, so that the browser treats the member as the page's origin. The
// browser then sends that name in the Host header, so a member accepts only its own names.
// Ordinary cross-origin requests are recognized by their Origin header.

// checkHostAndOrigin returns an error if the Host header of r does not name this member, or if r
// comes from an origin that is not allowed.
func (a *authorizer) checkHostAndOrigin(r *http.Request) error {
	if !a.isOwnHost(r) {
		return problem("wrong-host", "member %s does not accept the host name %q; "+
			"if it belongs to this member, add it to acl.hosts in its configuration, or to httpapi.Options.Hosts",
			a.node.ID(), r.Host)
	}
	for _, o := range originsOf(r) {
		if !slices.Contains(a.opt.Origins, strings.ToLower(o)) && !isSameOrigin(r, o) && !a.knowsToken(r) {
			return problem("wrong-origin", "member %s does not accept requests from the origin %q; "+
				"to allow them, add it to acl.origins in the member's configuration, or to httpapi.Options.Origins", a.node.ID(), o)
		}
	}
	return nil
}

// originsOf returns the Origin headers of r, but none if it is for a file of the console. Browsers send one
// for its scripts, and cannot add a token. Without CORS headers, no other page can read the answer.
func originsOf(r *http.Request) []string {
	if r.Method == http.MethodGet && strings.HasPrefix(r.URL.EscapedPath(), "/ui/") {
		return nil
	}
	return r.Header.Values("Origin")
}

// isSameOrigin reports whether r is a same-origin request, like those of the console. Host has
// already been validated, so a matching origin cannot be a foreign page. Behind a TLS-terminating
// proxy the origin does not match, so it also accepts the browser's Sec-Fetch-Site header.
func isSameOrigin(r *http.Request, origin string) bool {
	scheme := "http://"
	if r.TLS != nil {
		scheme = "https://"
	}
	return strings.EqualFold(origin, scheme+r.Host) || r.Header.Get("Sec-Fetch-Site") == "same-origin"
}

// tokenEndHeader is not part of the public API. In it, the console repeats the last tokenEndBytes of its token.
const (
	tokenEndHeader = "Chainmail-Token-End"
	tokenEndBytes  = 8
)

// knowsToken reports whether the page that has sent r knows a valid token. Such a page needs no help from
// an operator's browser. It lets the console work over plain HTTP, where browsers send no Sec-Fetch-Site,
// behind a proxy that replaces Host. A valid Authorization header alone would not do, because a proxy may
// add one to the requests of any page.
func (a *authorizer) knowsToken(r *http.Request) bool {
	token, end := a.credentials(r).Token, r.Header.Get(tokenEndHeader)
	if len(end) != tokenEndBytes || !strings.HasSuffix(token, end) {
		return false
	}
	has, may := a.grants.Load().of(Caller{Token: token})
	return has > Open || may != nil
}

// handleCORS sets the CORS response headers for a request whose origin has been accepted. If r is a
// preflight (OPTIONS) request, it also sends the response and returns true.
func handleCORS(w http.ResponseWriter, r *http.Request) (preflight bool) {
	origins := originsOf(r)
	if len(origins) == 0 {
		return false
	}
	h := w.Header()
	h.Set("Access-Control-Allow-Origin", origins[0])
	h.Add("Vary", "Origin")
	h.Set("Access-Control-Expose-Headers", indexHeader)
	if r.Method != http.MethodOptions {
		return false
	}
	h.Set("Access-Control-Allow-Methods", "GET, POST, PUT, DELETE")
	h.Set("Access-Control-Allow-Headers", strings.Join([]string{
		"Authorization", "Content-Type", idHeader, lastEventHeader,
	}, ", "))
	w.WriteHeader(http.StatusNoContent)
	return true
}

// isOwnHost reports whether the Host header of r names this member. It accepts loopback names, the
// configured names, the names in the member's certificate, and the connection's local address. It
// also accepts an empty Host, because browsers always send one.
func (a *authorizer) isOwnHost(r *http.Request) bool {
	host := HostName(r.Host)
	if host == "" || host == "localhost" || slices.Contains(a.opt.Hosts, host) {
		return true
	}
	if a.opt.Certificate != nil {
		if c, err := a.opt.Certificate(); err == nil && c.Leaf.VerifyHostname(host) == nil {
			return true
		}
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return false
	}
	local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return ip.Unmap().IsLoopback() || local != nil && ip.Unmap() == local.AddrPort().Addr().Unmap().WithZone("")
}

// HostName normalizes an address for Options.Hosts. It removes the port, IPv6 brackets and a
// trailing dot, and converts the name to lower case.
func HostName(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = strings.TrimSuffix(strings.TrimPrefix(addr, "["), "]")
	}
	return strings.TrimSuffix(strings.ToLower(host), ".")
}
