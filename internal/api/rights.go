package api

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chainmail"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/rpc"
	"chainmail/transport"
)

// Right is the access level that a route requires of its caller. Each right includes the lower
// ones.
type Right uint8

const (
	Open    Right = iota // health checks
	Metrics              // reads the metrics, which have no keys and no states
	Read                 // reads keys and the cluster's state
	Write                // changes keys
	Operate              // changes the cluster, and calls private methods
)

func (r Right) String() string { return [...]string{"open", "metrics", "read", "write", "operate"}[r] }

// roleRights maps the role in a client certificate to its access level. A member has the same
// level as an admin, because it can do the same things over the cluster port. That applies only
// while it is listed in the placement; see certificateIdentity.
var roleRights = map[string]Right{
	transport.RoleMetrics: Metrics, transport.RoleClient: Write,
	transport.RoleAdmin: Operate, transport.RoleMember: Operate,
}

// authorizer decides which requests a member accepts: by their Host and Origin headers (hosts.go),
// and by the rights of their callers. It is safe for concurrent use.
type authorizer struct {
	node    *chainmail.Node
	opt     Options
	types   *catalog
	grants  atomic.Pointer[Grants]
	running sync.Map // request in flight -> function that authorizes it again; see withReauthorization
}

// authorize returns an error if the caller lacks the access level that the route needs. For a
// route that calls, watches or queries actors, a permission for that actor method also suffices.
func (a *authorizer) authorize(r *http.Request, to route) error {
	if err := a.checkUser(r, to); err != nil {
		return err
	}
	has, may, err := a.rights(r)
	if err != nil {
		return err
	}
	method, isCall := to.calledMethod(r)
	call := Permission{r.PathValue("type"), method}
	if isCall && a.types.reads(call.Type, call.Method) { // even with POST: browsers cannot send a body with GET
		to.right = Read
	}
	if has >= to.right || isCall && may.allow(call.Type, call.Method) {
		return nil
	}
	needs := fmt.Sprintf("the %q right", to.right)
	// Permissions exist only with grants, so the error names one only then.
	if isCall && len(*a.grants.Load()) > 0 {
		if to.right == Write { // a token file cannot grant the right write
			needs = fmt.Sprintf("the %q right", Operate)
		}
		needs += fmt.Sprintf(" or the permission %q", call)
	}
	caller := a.credentials(r)
	switch {
	case has > Open:
		return problem("forbidden", "%s needs %s, but the caller has the %q right", requestLine(r), needs, has)
	case a.opt.Allow != nil:
		return problem("unauthorized", "%s: the application does not allow this to the caller", requestLine(r))
	case may != nil:
		// The credentials are valid, because a grant has matched them.
		return problem("forbidden", "%s needs %s, but the caller has only permissions for other calls",
			requestLine(r), needs)
	case caller.Token != "":
		return problem("unauthorized", "%s: the token is not valid", requestLine(r))
	case caller.Certificate != "":
		p := problem("unauthorized", "%s needs a token, or a line for certificate:%s in the token file",
			requestLine(r), caller.Certificate)
		p.Hint = "add --token or set CLUSTER_TOKEN; with a token file, the role of a certificate grants nothing"
		return p
	}
	return problem("unauthorized", "%s needs a token", requestLine(r))
}

// checkUser applies Options.CheckUser. Open routes stay open, for the probes of a supervisor.
func (a *authorizer) checkUser(r *http.Request, to route) error {
	if a.opt.CheckUser == nil || to.right == Open {
		return nil
	}
	if err := a.opt.CheckUser(r); err != nil {
		p := problem("forbidden", "%s: member %s: %v", requestLine(r), a.node.ID(), err)
		p.Hint = "call as the member's user or with sudo, or set acl.token_file and use a token; see: cluster help token"
		return p
	}
	return nil
}

// authorizeCall returns an error unless the sender of r may also call m. It is for requests that
// cause a call which their path does not name.
func (a *authorizer) authorizeCall(r *http.Request, m rpc.Message) error {
	r = r.Clone(r.Context())
	r.SetPathValue("type", m.Type)
	r.SetPathValue("key", m.Key)
	r.SetPathValue("method", m.Method)
	return a.authorize(r, route{right: Write, permission: methodInPath})
}

// rights returns the right of a request's sender, and its per-method permissions.
func (a *authorizer) rights(r *http.Request) (has Right, may permissions, err error) {
	grants := *a.grants.Load()
	switch {
	case a.opt.Allow != nil:
		return a.opt.Allow(r), nil, nil
	case len(grants) > 0:
		has, may = grants.of(a.credentials(r))
		return has, may, nil
	case a.opt.Cluster != "":
		role, _ := a.certificateIdentity(r)
		if role == "" {
			return Open, nil, problem("unauthorized", "%s needs a certificate for chainmail://%s/ROLE/ID, "+
				"with the role metrics, client or admin, or of a member that has joined", requestLine(r), a.opt.Cluster)
		}
		return roleRights[role], nil, nil
	case r.TLS != nil && member.Of(a.node).Revoked.Check("", r.TLS.PeerCertificates) != nil:
		return Open, nil, problem("unauthorized", "%s: the certificate is revoked, has expired, or its CA was dropped", requestLine(r))
	}
	return Operate, nil, nil
}

// credentials returns the credentials that r presents.
func (a *authorizer) credentials(r *http.Request) (c Caller) {
	c.Token, _ = strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if role, id := a.certificateIdentity(r); role != "" {
		c.Certificate = role + "/" + id
	}
	return c
}

// describeCaller names the sender of r for the log. It names a token by the beginning of its hash,
// which an operator can look up in the token file.
func (a *authorizer) describeCaller(r *http.Request) string {
	c, text := a.credentials(r), r.RemoteAddr
	if c.Certificate != "" {
		text += " certificate:" + c.Certificate
	}
	if c.Token != "" && a.opt.Allow == nil { // the application's own header may hold a weak password
		text += fmt.Sprintf(" sha256:%.4x", HashToken(c.Token))
	}
	return text
}

// setGrants replaces the access control list, and cancels the requests in flight that it no longer
// allows.
func (a *authorizer) setGrants(g Grants) {
	a.grants.Store(&g)
	a.running.Range(func(_, reauthorize any) bool { reauthorize.(func())(); return true })
}

// certificateCheckInterval is how often the certificate of a running request is checked again. It
// may have been revoked, have expired, or have lost its CA.
const certificateCheckInterval = 2 * time.Second

// withReauthorization returns r with a context that is canceled if the caller loses its
// authorization, through SetGrants or because its certificate is no longer trusted. Call done when
// the request ends.
func (a *authorizer) withReauthorization(r *http.Request, to route) (_ *http.Request, done func()) {
	certificate := a.opt.Allow == nil && peerCertificate(r) != nil
	if len(*a.grants.Load()) == 0 && !certificate {
		return r, func() {}
	}
	ctx, end := context.WithCancelCause(r.Context())
	r = r.WithContext(ctx)
	reauthorize := func() {
		switch err := a.authorize(r, to); {
		case err == nil:
		case to.media == "text/event-stream":
			end(lostRight(err))
		default: // a cause could hide that the outcome of a write is unknown
			end(nil)
		}
	}
	a.running.Store(r, reauthorize)
	if certificate {
		go func() {
			for syncx.Sleep(ctx, certificateCheckInterval) {
				reauthorize()
			}
		}()
	}
	return r, func() { a.running.Delete(r); end(nil) }
}

// lostRight returns the last event of a stream whose caller now fails authorization with err. Its
// code makes clients reconnect, which succeeds if their certificate was renewed.
func lostRight(err error) *Problem {
	p := problem("closed", "%v", err)
	p.Title = "Caller has lost its right"
	p.Hint = "connect again, with a current token or certificate"
	return p
}

// certificateIdentity returns the role and the id in a request's certificate. They are empty if the
// certificate is missing, revoked, or of another cluster, or if its chain has expired or lost its CA
// since the connection was made.
func (a *authorizer) certificateIdentity(r *http.Request) (role, id string) {
	leaf := peerCertificate(r)
	if leaf == nil || member.Of(a.node).Revoked.Check("", r.TLS.PeerCertificates) != nil || time.Now().After(leaf.NotAfter) {
		return "", ""
	}
	role, id = parseIdentity(leaf, a.opt.Cluster)
	if role == transport.RoleMember && id != a.node.ID() && !member.Of(a.node).Trusts(id) {
		return "", "" // otherwise a member that is not admitted could use this one as a proxy
	}
	return role, id
}

// peerCertificate returns the leaf certificate that the sender of r presented, or nil.
func peerCertificate(r *http.Request) *x509.Certificate {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return nil
	}
	return r.TLS.PeerCertificates[0]
}

// parseIdentity returns the role and the ID in a certificate of the cluster. The role is "" for
// other certificates.
func parseIdentity(c *x509.Certificate, cluster string) (role, id string) {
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
