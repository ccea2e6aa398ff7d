package api

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/engine/kinds"
	"chainmail/internal/host"
	"chainmail/internal/schema"
)

// object is a JSON object in the generated OpenAPI document.
type object = map[string]any

// document is an OpenAPI document under construction.
type document struct {
	auth  *authorizer
	paths map[string]object
	parts *schema.Components
}

// openapi serves the OpenAPI 3.1 document of this member. It has a path for each method of each
// actor type, including the application's own types.
func (s *Server) openapi(w http.ResponseWriter, r *http.Request) error {
	d := document{s.auth, map[string]object{}, schema.NewComponents("#/components/schemas/")}
	d.parts.Of(reflect.TypeFor[admin.Event]())
	d.parts.Of(reflect.TypeFor[Status]()) // before coordinator.Status takes the name
	d.addRoutes(s.routes, Signatures(s.actors.types.customTypes()))
	problem := object{
		"description": "An error. Its code is one of these, and later versions may add others: " +
			strings.Join(slices.Sorted(maps.Keys(codes)), ", "),
		"content": object{"application/problem+json": object{"schema": d.parts.Of(reflect.TypeFor[Problem]())}},
	}
	out := object{
		"openapi": "3.1.0",
		"info": object{"title": "Chainmail", "version": "1",
			"description": "The HTTP API of a member. Every member answers, so ask another one if one is gone."},
		"paths": d.paths,
		"components": object{"schemas": d.parts.Schemas, "responses": object{"Problem": problem}, "securitySchemes": object{
			"token":       object{"type": "http", "scheme": "bearer"},
			"certificate": object{"type": "mutualTLS"},
		}},
	}
	if prefix := withMountPrefix(r, ""); prefix != "" {
		out["servers"] = []object{{"url": prefix}}
	}
	return reply(w, r, http.StatusOK, out)
}

// addRoutes adds the operations of all routes. Of two Go types with one name, the first keeps it in
// the document. So the routes are sorted, and the application's types come last.
func (d *document) addRoutes(all []route, types map[string][]*host.Method) {
	byPattern := func(a, b route) int { return cmp.Compare(a.pattern, b.pattern) }
	for _, to := range slices.SortedFunc(slices.Values(all), byPattern) {
		verb, path, _ := strings.Cut(strings.ReplaceAll(to.pattern, "...", ""), " ")
		if to.actions == nil && !strings.HasPrefix(path, actorsPath) {
			d.add(verb, path, to)
		}
		for _, action := range to.actions {
			one := to
			one.name = action
			one.summary = fmt.Sprintf(to.summary, action)
			d.add(verb, path+":"+action, one)
		}
	}
	d.addCalls(http.MethodPost, types)
	d.addCalls(http.MethodGet, types)
}

// addCalls adds an operation to the OpenAPI document for each actor method that is called with the
// given HTTP verb. Only read-only methods without a message use GET, because browsers cannot send
// a body with GET.
func (d *document) addCalls(verb string, types map[string][]*host.Method) {
	for _, typ := range slices.Sorted(maps.Keys(types)) { // sorted, because schema names depend on the order
		for _, m := range types[typ] {
			empty := m.Message == reflect.TypeFor[actor.None]()
			if (m.ReadOnly && empty) != (verb == http.MethodGet) {
				continue
			}
			o := route{name: typ + "/" + m.Name, summary: fmt.Sprintf("Call the method %s of a %s", m.Name, typ),
				query: []parameter{timeoutParameter}, answer: m.Answer}
			if !empty {
				o.message = m.Message
			}
			o.right = Read
			if !m.ReadOnly {
				o.right = Write
				o.headers = idHeaders
			}
			if typ == kinds.KV && (m.Name == kinds.Put || m.Name == kinds.CAS) {
				o.query = append(slices.Clip(o.query), ttlParameter)
			}
			d.add(verb, actorsPath+escapeSegment(typ)+"/{key}/"+escapeSegment(m.Name), o)
		}
	}
}

// pathParameter matches the placeholders in a route's path, such as {key}.
var pathParameter = regexp.MustCompile(`\{(\w+)\}`)

// add adds one operation (an HTTP verb and a path) to the OpenAPI document, with its parameters,
// bodies and security requirements.
func (d *document) add(verb, path string, o route) {
	given := []object{}
	for _, p := range pathParameter.FindAllStringSubmatch(path, -1) {
		given = append(given, parameter{p[1], "string", "Escape it as one segment of the path: / is %2F.", true}.in("path"))
	}
	for _, p := range o.query {
		given = append(given, p.in("query"))
	}
	for _, p := range o.headers {
		given = append(given, p.in("header"))
	}
	content := object{cmp.Or(o.media, "text/plain"): object{"schema": object{"type": "string"}}}
	if o.answer != nil {
		content = object{cmp.Or(o.media, "application/json"): object{"schema": d.parts.Of(o.answer)}}
	}
	out := object{
		"operationId": o.name, "summary": o.summary, "parameters": given, "security": d.auth.security(o.right),
		"responses": object{
			fmt.Sprint(cmp.Or(o.status, http.StatusOK)): object{"description": "The answer", "content": content},
			"default": object{"$ref": "#/components/responses/Problem"},
		}}
	if o.message != nil {
		out["requestBody"] = object{"required": true, "content": object{"application/json": object{"schema": d.parts.Of(o.message)}}}
	}
	if d.paths[path] == nil {
		d.paths[path] = object{}
	}
	d.paths[path][strings.ToLower(verb)] = out
}

func (p parameter) in(place string) object {
	return object{"name": p.name, "in": place, "required": p.required, "description": p.about, "schema": object{"type": p.kind}}
}

// security returns the OpenAPI security requirements of a route that needs the given right. With
// Options.Allow, the application decides how to authenticate, so the result lists an optional
// token, which is what this package's Client sends.
func (a *authorizer) security(needs Right) []object {
	right := []string{needs.String()}
	own, tokens := a.opt.Allow != nil, len(*a.grants.Load()) > 0
	switch {
	case !own && !tokens && a.opt.Cluster != "": // mutual TLS applies even to health checks
		return []object{{"certificate": right}}
	case needs == Open || !own && !tokens:
		return []object{}
	case own:
		return []object{{"token": right}, {}}
	case a.opt.Cluster != "":
		return []object{{"token": right}, {"certificate": right}}
	}
	return []object{{"token": right}}
}
