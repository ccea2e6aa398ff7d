package api

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// DNS rebinding: a web page can point its own host name at the address of a member, and then ask
// the member as if it was the page's server. The browser sends that name in Host, so a member
// answers only to its own names. Requests of other web pages have the header Origin.

// elsewhere refuses a request that a web page may have sent. It returns nil for other requests.
func (s *Server) elsewhere(r *http.Request) error {
	if !s.named(r) {
		return problem("wrong-host", "member %s does not answer to the name %q; if it is this member's, add it to acl.hosts in its configuration, or to httpapi.Options.Hosts", s.node.ID(), r.Host)
	}
	for _, o := range r.Header.Values("Origin") {
		if !slices.Contains(s.opt.Origins, strings.ToLower(o)) && !own(r, o) {
			return problem("wrong-origin", "member %s does not answer to web pages of %q; to allow them, add it to acl.origins in the member's configuration, or to httpapi.Options.Origins", s.node.ID(), o)
		}
	}
	return nil
}

// own reports whether a web page comes from the server that it asks, as the console does. The server
// answers only to its own names, so this cannot be somebody else's page. Behind a proxy with TLS, only
// the browser knows.
func own(r *http.Request, origin string) bool {
	scheme := "http://"
	if r.TLS != nil {
		scheme = "https://"
	}
	return strings.EqualFold(origin, scheme+r.Host) || r.Header.Get("Sec-Fetch-Site") == "same-origin"
}

// shared lets an allowed web page read the answer. It answers the question that a browser asks with
// OPTIONS before the page's own request, and reports whether it was that question.
func shared(w http.ResponseWriter, r *http.Request) (asked bool) {
	origin := r.Header.Get("Origin")
	if origin == "" {
		return false
	}
	h := w.Header()
	h.Set("Access-Control-Allow-Origin", origin)
	h.Add("Vary", "Origin")
	h.Set("Access-Control-Expose-Headers", indexHeader)
	if r.Method != http.MethodOptions {
		return false
	}
	h.Set("Access-Control-Allow-Methods", "GET, POST, PUT")
	h.Set("Access-Control-Allow-Headers", strings.Join([]string{"Authorization", "Content-Type", idHeader, ageHeader, generatedKeyHeader, lastEventHeader}, ", "))
	w.WriteHeader(http.StatusNoContent)
	return true
}

// named reports whether the Host of a request names this member. Loopback names, the configured
// names, the names in the member's certificate, and the address that the connection was made to are
// allowed. So is a request without a name, because browsers always send one.
func (s *Server) named(r *http.Request) bool {
	host := HostName(r.Host)
	if host == "" || host == "localhost" || slices.Contains(s.opt.Hosts, host) {
		return true
	}
	if s.opt.Certificate != nil {
		if c, err := s.opt.Certificate(); err == nil && c.Leaf.VerifyHostname(host) == nil {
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

// HostName returns the host of an address in the form of Options.Hosts. The address may have a
// port.
func HostName(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = strings.TrimSuffix(strings.TrimPrefix(addr, "["), "]")
	}
	return strings.TrimSuffix(strings.ToLower(host), ".")
}
