package config

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"
)

// check rejects host names and origins that no request could match.
func (a *ACL) check() error {
	for _, h := range a.Hosts {
		if _, err := netip.ParseAddr(h); err != nil && (h == "" || strings.ContainsAny(h, "/:*@[] ")) {
			return fmt.Errorf("acl.hosts contains %q; write a host name or IP without scheme and port, "+
				"for example api.example.com", h)
		}
	}
	for _, o := range a.Origins {
		u, err := url.Parse(o)
		if err != nil || u.Host == "" || strings.Contains(o, "*") || u.Scheme+"://"+u.Host != strings.ToLower(o) {
			return fmt.Errorf("acl.origins contains %q; write scheme and host as a browser sends them, "+
				"for example https://app.example.com or http://localhost:3000", o)
		}
		if u.Scheme == "https" && u.Port() == "443" || u.Scheme == "http" && u.Port() == "80" {
			return fmt.Errorf("acl.origins contains %q; leave out the default port, as browsers do", o)
		}
	}
	return nil
}

// PlainTokens reports whether tokens are sent without TLS on an address that other machines can
// reach.
func (a Agent) PlainTokens() bool {
	host, _, _ := net.SplitHostPort(a.HTTPBind)
	return a.TokenFile != "" && a.Node.TLS.CAFile == "" && host != "localhost" && !net.ParseIP(host).IsLoopback()
}
