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
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/schema"
)

// object is a JSON object in the generated OpenAPI document.
type object = map[string]any

// document is an OpenAPI document under construction.
type document struct {
	auth  *authorizer
	paths map[string]object
	tags  []tag // in the order in which viewers list them
	parts *schema.Components
}

// tag is a group of operations. Generators make a class or a module of each.
type tag struct {
	Name        string `json:"name"`
	Description string `json:"description"`
}

const (
	schemasPath  = "#/components/schemas/"
	jsonMedia    = "application/json"
	problemMedia = "application/problem+json"
)

// openapi serves the OpenAPI 3.1 document of this member. It has a path for each method of each
// actor type, including the application's own types.
func (s *Server) openapi(w http.ResponseWriter, r *http.Request) error {
	d := document{auth: s.auth, paths: map[string]object{}}
	d.parts = schema.NewComponents(schemasPath, reflect.TypeFor[Problem]().PkgPath(), reflect.TypeFor[Status]().PkgPath(),
		reflect.TypeFor[Name]().PkgPath(), reflect.TypeFor[admin.Event]().PkgPath())
	// Of two Go types with one name, the first keeps it. So the application's types come last.
	d.parts.Of(reflect.TypeFor[Problem]())
	d.parts.Of(reflect.TypeFor[admin.Event]())
	d.addRoutes(routes)
	// Viewers list tags in the order of the document, where the actor types come before the routes.
	routeTags := len(d.tags)
	d.addTypes(s.actors.types)
	problem := object{
		"description": "An error. Its code is one of these, and later versions may add others: " +
			strings.Join(slices.Sorted(maps.Keys(codes)), ", "),
		"content": content(problemMedia, d.parts.Of(reflect.TypeFor[Problem]())),
	}
	out := object{
		"openapi": "3.1.0",
		"info": object{"title": "Chainmail", "version": "1",
			"description": "The HTTP API of a member. Every member answers, so ask another one if one is gone."},
		"tags":  slices.Concat(d.tags[routeTags:], d.tags[:routeTags]),
		"paths": d.paths,
		"components": object{"schemas": d.parts.Schemas, "responses": object{"Problem": problem}, "securitySchemes": object{
			"token":       object{"type": "http", "scheme": "bearer"},
			"certificate": object{"type": "mutualTLS"},
		}},
	}
	if prefix := withMountPrefix(r, ""); prefix != "" {
		out["servers"] = []object{{"url": prefix}}
	}
	return reply(s.long.budget, w, r, http.StatusOK, out)
}

// addRoutes adds the operations of all routes. It sorts them, because the names of schemas depend on
// the order.
func (d *document) addRoutes(all []route) {
	byPattern := func(a, b route) int { return cmp.Compare(a.pattern, b.pattern) }
	for _, to := range slices.SortedFunc(slices.Values(all), byPattern) {
		verb, path, _ := strings.Cut(strings.ReplaceAll(to.pattern, "...", ""), " ")
		if to.actions == nil && !strings.HasPrefix(path, actorsPath) {
			d.add(verb, path, to)
		}
		for _, action := range to.actions {
			one := to
			one.name = action + "Change"
			one.summary = fmt.Sprintf(to.summary, action)
			d.add(verb, path+":"+action, one)
		}
	}
}

// addTypes adds an operation for each public method and each index of the actor types.
func (d *document) addTypes(types *catalog) {
	methods := Signatures(types.customTypes())
	for _, name := range types.typeNames() {
		t := cmp.Or(types.custom[name], &host.Type{Name: name})
		group := tag{name + " actors", "The methods and indexes of the actor type " + name + "."}
		failure := d.failureOf(t)
		for _, m := range methods[name] {
			responses := d.addCall(name, m, group)
			if failure != nil {
				responses["default"] = failure
			}
		}
		for _, index := range t.Indexes() {
			if !t.IsWorkflow() { // its index is read through ListRuns
				d.addIndex(t, index, group)
			}
		}
	}
}

// addCall adds the operation of an actor method, and returns its responses. Only read-only methods
// without a message use GET, because browsers cannot send a body with GET.
func (d *document) addCall(typ string, m *host.Method, group tag) (responses object) {
	o := route{name: typ + "/" + m.Name, tag: group, right: Read, query: timeoutOnly, answer: m.Answer,
		summary: fmt.Sprintf("Call the method %s of a %s", m.Name, typ)}
	verb := http.MethodGet
	if m.Message != reflect.TypeFor[actor.None]() {
		verb = http.MethodPost
		o.message = m.Message
	}
	if !m.ReadOnly {
		verb = http.MethodPost
		o.right = Write
		o.headers = idHeaders
	}
	if typ == kinds.KV && (m.Name == kinds.Put || m.Name == kinds.CAS) {
		o.query = []parameter{timeoutParameter, ttlParameter}
	}
	if mayAnswerLater(m) {
		o.answer = m.Answer.Elem() // null has its own status, below
	}
	responses = d.add(verb, actorsPath+escapeSegment(typ)+"/{key}/"+escapeSegment(m.Name), o)
	if mayAnswerLater(m) {
		responses["202"] = object{"description": "There is no answer yet; ask again",
			"content": content(jsonMedia, &schema.Schema{Type: "null"})}
	}
	return responses
}

// failureOf returns the response that explains the values of error_code for a type, or nil if the
// type lists no errors.
func (d *document) failureOf(t *host.Type) object {
	if len(t.Errors) == 0 {
		return nil
	}
	code := &schema.Schema{Type: "integer", Format: "int32"}
	for _, n := range slices.Sorted(maps.Keys(t.Errors)) {
		code.Enum = append(code.Enum, int(n))
		code.Description += fmt.Sprintf("- %d: %v\n", n, t.Errors[n])
	}
	problem := d.parts.Inline(reflect.TypeFor[Problem]())
	problem.Replace("error_code", d.parts.Add(t.Name+" ErrorCode", code))
	return object{
		"description": `An error; see the "Problem" response. ` +
			"Errors of the application have an \"error_code\":\n\n" + code.Description,
		"content": content(problemMedia, d.parts.Add(t.Name+" Problem", problem)),
	}
}

// addIndex adds the route Find once more for one index, with the type of the states that it finds.
func (d *document) addIndex(t *host.Type, index *host.Index, group tag) {
	state := &schema.Schema{Type: "object"}
	for name, fieldType := range t.ShownTypes {
		state.Properties = append(state.Properties, schema.Property{Name: name, Schema: d.parts.Of(fieldType)})
		state.Required = append(state.Required, name)
	}
	hit := d.parts.Inline(reflect.TypeFor[Hit]())
	hit.Replace("value", d.parts.Add(t.Name+" State", state))
	page := d.parts.Inline(reflect.TypeFor[HitPage]())
	page.Replace("hits", &schema.Schema{Type: "array", Items: d.parts.Add(t.Name+" Hit", hit)})

	o := route{name: t.Name + "/" + calls.FindPrefix + index.Name, tag: group, right: Read, query: findParameters,
		summary: fmt.Sprintf("Find keys of the type %s by %s", t.Name, index.Name)}
	responses := d.add(http.MethodGet, Find.At(t.Name, index.Name).Path(), o)
	responses["200"] = successResponse(jsonMedia, d.parts.Add(t.Name+" HitPage", page))
}

func content(media string, s *schema.Schema) object { return object{media: object{"schema": s}} }

func successResponse(media string, s *schema.Schema) object {
	return object{"description": "The answer", "content": content(media, s)}
}

// pathParameter matches the placeholders in a route's path, such as {key}.
var pathParameter = regexp.MustCompile(`\{(\w+)\}`)

const pathParameterText = "Escape it as one segment of the path: / is %2F. Some clients and proxies remove the segments " +
	". and .., or merge slashes, even if they are escaped. For such a key, leave its segment out, and send it as ?key=."

// add adds one operation (an HTTP verb and a path) to the OpenAPI document, with its parameters,
// bodies and security requirements. The caller may change the responses, which are keyed by status.
func (d *document) add(verb, path string, o route) (responses object) {
	given := []object{}
	for _, p := range pathParameter.FindAllStringSubmatch(path, -1) {
		given = append(given, parameter{p[1], "string", pathParameterText, true}.in("path"))
	}
	for _, p := range o.query {
		given = append(given, p.in("query"))
	}
	for _, p := range o.headers {
		given = append(given, p.in("header"))
	}
	success := successResponse(cmp.Or(o.media, "text/plain"), &schema.Schema{Type: "string"})
	if o.answer != nil {
		success = successResponse(cmp.Or(o.media, jsonMedia), d.parts.Of(o.answer))
	}
	responses = object{
		fmt.Sprint(cmp.Or(o.status, http.StatusOK)): success,
		"default": object{"$ref": "#/components/responses/Problem"},
	}
	out := object{"operationId": o.name, "summary": o.summary, "tags": []string{o.tag.Name},
		"parameters": given, "security": d.auth.security(o.right), "responses": responses}
	if o.message != nil {
		body := d.parts.Of(o.message)
		if o.isPartial {
			// The route requires no field of its body. Change a copy, because other operations may refer to
			// the same component.
			body = d.parts.Inline(o.message)
			body.Required = nil
		}
		out["requestBody"] = object{"required": true, "content": content(jsonMedia, body)}
	}
	if !slices.Contains(d.tags, o.tag) {
		d.tags = append(d.tags, o.tag)
	}
	if d.paths[path] == nil {
		d.paths[path] = object{}
	}
	d.paths[path][strings.ToLower(verb)] = out
	return responses
}

func (p parameter) in(place string) object {
	s := schema.Schema{Type: p.kind}
	if p.kind == "integer" {
		s.Format = "int64"
	}
	return object{"name": p.name, "in": place, "required": p.required, "description": p.about, "schema": s}
}

// security returns the OpenAPI security requirements of a route that needs the given right. It lists
// a token even if this member needs none. Otherwise a generated client would send none to other members.
func (a *authorizer) security(needs Right) []object {
	right := []string{needs.String()}
	own, tokens := a.opt.Allow != nil, len(*a.grants.Load()) > 0
	switch {
	case needs == Open && !own && !tokens && a.opt.Cluster != "": // mutual TLS applies even to health checks
		return []object{{"certificate": right}}
	case needs == Open:
		return []object{}
	case !own && a.opt.Cluster != "":
		return []object{{"token": right}, {"certificate": right}}
	case own || !tokens:
		return []object{{"token": right}, {}}
	}
	return []object{{"token": right}}
}
