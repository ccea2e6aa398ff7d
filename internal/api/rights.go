package api

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"time"

	"chainmail/internal/member"
	"chainmail/transport"
)

// Right is the access level that a route requires of its caller. Each right includes the lower
// ones.
type Right uint8

const (
	Open    Right = iota // health checks
	Read                 // reads keys and the cluster's state
	Write                // changes keys
	Operate              // changes the cluster
)

func (r Right) String() string { return [...]string{"open", "read", "write", "operate"}[r] }

// rolesMay maps the role in a client certificate to its right. A member has the same right as an
// admin, because it can do the same things over the cluster port. That applies only while it is
// listed in the placement; see certified.
var rolesMay = map[string]Right{transport.RoleClient: Write, transport.RoleAdmin: Operate, transport.RoleMember: Operate}

// allowed authorizes a request: it returns an error if the caller lacks the right that the route
// needs. For an actor call or a watch, a permission for the method also suffices.
func (s *Server) allowed(r *http.Request, to route) error {
	has, may, err := s.rights(r)
	if err != nil {
		return err
	}
	call := Permission{r.PathValue("type"), r.PathValue("method")}
	if to.watches() {
		call.Method = "watch"
	}
	if to.calls() && s.reads(call.Type, call.Method) { // even with POST: browsers cannot send a body with GET
		to.right = Read
	}
	if has >= to.right || to.calls() && may.allow(call.Type, call.Method) {
		return nil
	}
	needs := "the right " + to.right.String()
	if to.calls() && len(*s.grants.Load()) > 0 {
		if to.right == Write { // a token file cannot grant the right write
			needs = "the right " + Operate.String()
		}
		needs += fmt.Sprintf(" or the permission %q", call)
	}
	caller := s.caller(r)
	switch {
	case has > Open:
		return problem("forbidden", "%s needs %s, and the caller has the right %s", asked(r), needs, has)
	case s.opt.Allow != nil:
		return problem("unauthorized", "%s: the application does not allow this to the caller", asked(r))
	case may != nil:
		return problem("forbidden", "%s needs %s, and the caller has only permissions for other calls", asked(r), needs)
	case caller.Token != "":
		return problem("unauthorized", "%s: the token is not valid", asked(r))
	case caller.Certificate != "":
		return problem("unauthorized", "%s needs a token, or a line for certificate:%s in the token file", asked(r), caller.Certificate)
	}
	return problem("unauthorized", "%s needs a token", asked(r))
}

// rights returns the right of a request's sender, and its per-method permissions.
func (s *Server) rights(r *http.Request) (has Right, may permissions, err error) {
	grants := *s.grants.Load()
	switch {
	case s.opt.Allow != nil:
		return s.opt.Allow(r), nil, nil
	case len(grants) > 0:
		has, may = grants.of(s.caller(r))
		return has, may, nil
	case s.opt.Cluster != "":
		role, _ := s.certified(r)
		if role == "" {
			return Open, nil, problem("unauthorized", "%s needs a certificate for chainmail://%s/ROLE/ID, with the role client or admin, or of a member that has joined", asked(r), s.opt.Cluster)
		}
		return rolesMay[role], nil, nil
	case r.TLS != nil && member.Of(s.node).Revoked.Check("", r.TLS.PeerCertificates) != nil:
		return Open, nil, problem("unauthorized", "%s: the certificate is revoked", asked(r))
	}
	return Operate, nil, nil
}

// caller returns the credentials that r presents.
func (s *Server) caller(r *http.Request) (c Caller) {
	c.Token, _ = strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if role, id := s.certified(r); role != "" {
		c.Certificate = role + "/" + id
	}
	return c
}

// SetGrants replaces the grants, after the token file has changed. It cancels requests in flight
// that the new grants do not allow.
func (s *Server) SetGrants(g Grants) {
	s.grants.Store(&g)
	s.running.Range(func(_, look any) bool { look.(func())(); return true })
}

// certificateEvery is how often the certificate of a running request is checked again. It may have
// been revoked, or have expired.
const certificateEvery = 2 * time.Second

// watched returns r with a context that is canceled if the caller loses its authorization, through
// SetGrants or because its certificate expires or is revoked. Call done when the request ends.
func (s *Server) watched(r *http.Request, to route) (_ *http.Request, done func()) {
	certificate := s.opt.Allow == nil && r.TLS != nil && len(r.TLS.PeerCertificates) > 0
	if len(*s.grants.Load()) == 0 && !certificate {
		return r, func() {}
	}
	ctx, end := context.WithCancel(r.Context())
	r = r.WithContext(ctx)
	look := func() {
		if s.allowed(r, to) != nil {
			end()
		}
	}
	s.running.Store(r, look)
	if certificate {
		go every(ctx, certificateEvery, look)
	}
	return r, func() { s.running.Delete(r); end() }
}

// every calls f after each period, until ctx ends.
func every(ctx context.Context, period time.Duration, f func()) {
	for {
		select {
		case <-time.After(period):
			f()
		case <-ctx.Done():
			return
		}
	}
}

// certified returns the role and the id in a request's certificate. They are empty if the
// certificate is missing, revoked, or of another cluster, or if it has expired since the connection
// was made.
func (s *Server) certified(r *http.Request) (role, id string) {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 || member.Of(s.node).Revoked.Check("", r.TLS.PeerCertificates) != nil {
		return "", ""
	}
	if time.Now().After(r.TLS.PeerCertificates[0].NotAfter) {
		return "", ""
	}
	role, id = name(r.TLS.PeerCertificates[0], s.opt.Cluster)
	if role == transport.RoleMember && id != s.node.ID() && !member.Of(s.node).Trusts(id) {
		return "", "" // else an unadmitted member could use this one as a proxy for what it may not do itself
	}
	return role, id
}

// name returns the role and the id in a certificate of the cluster. The role is "" for other
// certificates.
func name(c *x509.Certificate, cluster string) (role, id string) {
	for _, u := range c.URIs {
		for _, role := range transport.Roles() {
			id, ok := strings.CutPrefix(u.Path, "/"+role+"/")
			if name, err := transport.Name(cluster, role, id); ok && err == nil && name.String() == u.String() {
				return role, id
			}
		}
	}
	return "", ""
}
