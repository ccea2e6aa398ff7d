package api

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"chainmail/internal/actors/schema"
)

// Allowed lists the console's actions that a caller may take. The checks that guard those actions
// compute it, so the console has no rules of its own.
type Allowed struct {
	ChangeMembers bool            `json:"change_members"` // start, pause, resume and abort a change
	Methods       []AllowedMethod `json:"methods"`        // of the key in the query, sorted by name
}

// AllowedMethod is a method that the caller may call on a key.
type AllowedMethod struct {
	Method  string `json:"method"`
	Reads   bool   `json:"reads"`   // the method is read-only
	Private bool   `json:"private"` // only the program and operators may call it
	Takes   string `json:"takes"`   // as in TypeMethod
}

// allowed serves what the sender of r may do with the cluster, and with the key ?type= and ?key=.
func (h *actorHandlers) allowed(_ context.Context, r *http.Request, _ NoBody) (Allowed, error) {
	out := Allowed{ChangeMembers: h.auth.allows(requestFor(r, submitChange)), Methods: []AllowedMethod{}}
	typ, key := r.URL.Query().Get("type"), r.URL.Query().Get("key")
	all := Signatures(nil)[typ]
	if t := h.types.custom[typ]; t != nil {
		all = t.Methods()
	}
	for _, m := range all {
		call, to := requestFor(r, AskActor, typ, key, m.Name)
		if _, err := h.senderFor(call, typ, m.Name); err == nil && h.auth.allows(call, to) {
			out.Methods = append(out.Methods, AllowedMethod{m.Name, m.ReadOnly, m.IsPrivate, schema.Of(m.Message).String()})
		}
	}
	return out, nil
}

func (a *authorizer) allows(r *http.Request, to route) bool { return a.authorize(r, to) == nil }

// requestFor returns the request that the sender of r would send to a route, and that route's
// declaration. values replace the placeholders of its path. Options.Allow may look at any part of it.
func requestFor[In, Out any](r *http.Request, to Route[In, Out], values ...string) (*http.Request, route) {
	target := to.target
	pattern := target.method + " " + target.path
	r = r.Clone(r.Context())
	r.Method = target.method
	// Route.At would put some keys into the query, but Options.Allow sees each one in the path.
	r.URL = &url.URL{RawPath: target.path}
	for i, match := range pathParameter.FindAllStringSubmatch(target.path, -1) {
		r.URL.RawPath = strings.Replace(r.URL.RawPath, match[0], escapeSegment(values[i]), 1)
		r.SetPathValue(match[1], values[i])
	}
	r.URL.Path, _ = url.PathUnescape(r.URL.RawPath) // cannot fail, because the values are escaped
	return r, routes[slices.IndexFunc(routes, func(to route) bool { return to.pattern == pattern })]
}
