package api

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/internal/member"
	"chainmail/topic"
	"chainmail/workflow"
)

// described is the part of an OpenAPI document that the tests read.
type described struct {
	OpenAPI string
	Info    struct{ Title, Version string }
	Servers []struct{ URL string }
	Tags    []tag
	Paths   map[string]map[string]struct {
		OperationID string
		Tags        []string
		Summary     string
		Parameters  []struct {
			Name, In string
			Required bool
			Schema   map[string]any
		}
		Security  []map[string][]string
		Responses map[string]response
	}
	Components struct {
		Responses       map[string]response
		Schemas         map[string]any
		SecuritySchemes map[string]struct{ Type string }
	}
	whole any
}

type response struct {
	Ref         string `json:"$ref"`
	Description string
	Content     map[string]struct{ Schema any }
}

// documentOf returns the document that a server sends.
func documentOf(t *testing.T, s *Server) (d described) {
	t.Helper()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest("GET", "http://localhost/v1/openapi.json", nil))
	if err := json.Unmarshal(w.Body.Bytes(), &d); err != nil || w.Code != http.StatusOK {
		t.Fatalf("%d %s: %v", w.Code, w.Body, err)
	}
	if err := json.Unmarshal(w.Body.Bytes(), &d.whole); err != nil {
		t.Fatal(err)
	}
	return d
}

func ownTypes(t *testing.T) *chainmail.Node {
	t.Helper()
	type person struct {
		City  string
		Notes actor.List[string]
	}
	people := actor.NewType("person", actor.Options[person]{})
	actor.Index(people, "city", func(p *person) []string { return []string{p.City} })
	actor.Handle(people, "move", func(_ context.Context, p *person, city string) (actor.None, error) {
		p.City = city
		p.Notes.Append("moved")
		return actor.None{}, nil
	})
	nap := workflow.New("nap", func(ctx workflow.Context, _ actor.None) (actor.None, error) {
		workflow.Sleep(ctx, "sleep", time.Hour)
		return actor.None{}, nil
	}, workflow.Options{})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev",
		Types: []actor.Registered{lock.Type, queue.Type, people, nap, topic.New[int]("numbers", topic.Options{})}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

// Every operation of the document reaches a route, and every route is reached by one. The same is
// true of the methods of the actor types.
func TestDocumentHasTheRoutes(t *testing.T) {
	n := ownTypes(t)
	d := documentOf(t, NewServer(n, Options{}))
	ran, real := "", routes
	routes = slices.Clone(real)
	t.Cleanup(func() { routes = real })
	var called [2]string
	for i, r := range routes {
		routes[i].handle = func(_ *Server, _ http.ResponseWriter, q *http.Request) error {
			ran, called = r.pattern, [2]string{q.PathValue("type"), q.PathValue("method")}
			return nil
		}
	}
	s := NewServer(n, Options{})
	reached, methods := map[string]bool{}, map[[2]string]bool{}
	for path, all := range d.Paths {
		for verb := range all {
			ran = ""
			target := "http://localhost" + pathParameter.ReplaceAllString(path, "x")
			s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(strings.ToUpper(verb), target, nil))
			if ran == "" {
				t.Errorf("the document has %s %s, but no route", verb, path)
			}
			reached[ran] = true
			if strings.HasPrefix(path, actorsPath) {
				methods[called] = true
			}
		}
	}
	for _, r := range routes {
		if !reached[r.pattern] {
			t.Errorf("the document lacks the route %s", r.pattern)
		}
	}
	want := map[[2]string]bool{}
	for typ, all := range Signatures(member.Of(n).Host.Types()) {
		for _, m := range all {
			want[[2]string{typ, m.Name}] = true
		}
	}
	if !maps.Equal(methods, want) {
		t.Errorf("the document has the methods %v, not %v", methods, want)
	}
}

// The document keeps the rules of OpenAPI 3.1 that its parts can break.
func TestDocumentIsValid(t *testing.T) {
	n := ownTypes(t)
	for name, x := range map[string]struct {
		opt    Options
		scheme string
	}{
		"open": {Options{}, "token"}, "tokens": {Options{Grants: Grants{{Token: HashToken(""), Right: Read}}}, "token"},
		"application": {Options{Allow: func(*http.Request) Right { return Operate }}, "token"},
	} {
		t.Run(name, func(t *testing.T) {
			d := documentOf(t, NewServer(n, x.opt))
			if !strings.HasPrefix(d.OpenAPI, "3.1.") || d.Info.Title == "" || d.Info.Version == "" || len(d.Servers) > 0 {
				t.Errorf("it begins with %q %+v %+v", d.OpenAPI, d.Info, d.Servers)
			}
			ids := map[string]bool{}
			for path, all := range d.Paths {
				for verb, o := range all {
					at := verb + " " + path
					if o.OperationID == "" || ids[o.OperationID] || o.Summary == "" ||
						strings.Contains(o.Summary, "%") || len(o.Responses) < 2 {
						t.Errorf("%s: id %q, summary %q, %d responses", at, o.OperationID, o.Summary, len(o.Responses))
					}
					ids[o.OperationID] = true
					var inPath []string
					seen := map[string]bool{}
					for _, p := range o.Parameters {
						if p.In == "path" && p.Required {
							inPath = append(inPath, "{"+p.Name+"}")
						}
						if seen[p.In+p.Name] || p.Schema["type"] == nil {
							t.Errorf("%s: the parameter %s is there twice, or has no type", at, p.Name)
						}
						seen[p.In+p.Name] = true
					}
					if want := regexp.MustCompile(`\{.*?\}`).FindAllString(path, -1); !slices.Equal(inPath, want) {
						t.Errorf("%s has the parameters %q", at, inPath)
					}
					for status, a := range o.Responses {
						if a.Ref == "" && (a.Description == "" || len(a.Content) != 1) {
							t.Errorf("%s: response %s has the description %q and %d contents", at, status, a.Description, len(a.Content))
						}
					}
					scheme := ""
					for _, s := range o.Security {
						for name := range s {
							scheme = name
							if d.Components.SecuritySchemes[name].Type == "" {
								t.Errorf("%s: the security scheme %s is missing", at, name)
							}
						}
					}
					if open := !strings.HasPrefix(path, "/v1/") && path != "/metrics"; scheme != x.scheme && !open || open && scheme != "" {
						t.Errorf("%s needs the security scheme %q", at, scheme)
					}
				}
			}
			refs(d.whole, func(ref string) {
				if lookUp(d.whole, ref) == nil {
					t.Errorf("%s leads nowhere", ref)
				}
			})
		})
	}
}

func TestDocumentSuitsGenerators(t *testing.T) {
	d := documentOf(t, NewServer(ownTypes(t), Options{}))
	for path, all := range d.Paths {
		for verb, o := range all {
			isDescribed := func(x tag) bool { return x.Description != "" && slices.Equal(o.Tags, []string{x.Name}) }
			if !slices.ContainsFunc(d.Tags, isDescribed) {
				t.Errorf("%s %s: got the tags %q, want one of the document", verb, path, o.Tags)
			}
		}
	}
	for name := range d.Components.Schemas {
		if !regexp.MustCompile(`^[A-Z][A-Za-z]+$`).MatchString(name) {
			t.Errorf("got the name %s, want only words", name)
		}
	}
	// The names follow from those of Go types, also of private ones, and become classes in generated clients.
	released, err := os.ReadFile("testdata/schemas.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range strings.Fields(string(released)) {
		if d.Components.Schemas[name] == nil {
			t.Errorf("got no schema %s, which a release has; keep the name of its Go type", name)
		}
	}
	for ref, want := range map[string]string{
		"Sum/required":                           "[sum]",
		"Sum/properties/sum/format":              "int64",
		"LockErrorCode/description":              "1: " + lock.ErrHeld.Error(),
		"LockProblem/properties/error_code/$ref": "LockErrorCode",
		"PersonState/required":                   "[City Notes]",
	} {
		if got := fmt.Sprint(lookUp(d.whole, schemasPath+ref)); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", ref, got, want)
		}
	}
}

// refs calls f with every reference in a part of the document.
func refs(part any, f func(string)) {
	switch p := part.(type) {
	case map[string]any:
		for name, x := range p {
			if ref, ok := x.(string); ok && name == "$ref" {
				f(ref)
			}
			refs(x, f)
		}
	case []any:
		for _, x := range p {
			refs(x, f)
		}
	}
}

func lookUp(whole any, ref string) any {
	for _, name := range strings.Split(strings.TrimPrefix(ref, "#/"), "/") {
		m, _ := whole.(map[string]any)
		whole = m[name]
	}
	return whole
}

// What the member answers has the form that the document describes.
func TestAnswersFitTheDocument(t *testing.T) {
	s := NewServer(ownTypes(t), Options{Leave: func(uint64) {}})
	d := documentOf(t, s)
	for _, x := range []struct {
		verb, path, sent, body string
		refused                bool
	}{
		{"post", "/v1/actors/kv/{key}/put", "/v1/actors/kv/k/put", `{"value":"a"}`, false},
		{"get", "/v1/actors/kv/{key}/get", "/v1/actors/kv/k/get", "", false},
		{"post", "/v1/actors/counter/{key}/add", "/v1/actors/counter/k/add", `{"delta":2}`, false},
		{"post", "/v1/actors/lock/{key}/acquire", "/v1/actors/lock/k/acquire", `{"holder":"a","ttl_ms":60000}`, false},
		{"get", "/v1/actors/lock/{key}/holder", "/v1/actors/lock/k/holder", "", false},
		{"post", "/v1/actors/lock/{key}/acquire", "/v1/actors/lock/k/acquire", `{"holder":"b","ttl_ms":60000}`, true},
		{"post", "/v1/actors/person/{key}/move", "/v1/actors/person/k/move", `"Oslo"`, false},
		{"get", "/v1/indexes/person/city", "/v1/indexes/person/city", "", false},
		{"get", "/v1/states/{type}/{key}", "/v1/states/person/k", "", false},
		{"post", "/v1/actors/nap/{key}/start", "/v1/actors/nap/k/start", "", false},
		{"get", "/v1/actors/nap/{key}/result", "/v1/actors/nap/k/result?timeout=2s", "", false}, // null fits only 202
		{"get", "/v1/workflows", "/v1/workflows", "", false},
		{"get", "/v1/overview", "/v1/overview", "", false},
		{"get", "/v1/actors", "/v1/actors?type=kv", "", false},
		{"get", "/v1/copies/{type}/{key}", "/v1/copies/kv/k", "", false},
		{"get", "/v1/watch/{type}/{key}", "/v1/watch/kv/k?unknown=1", "", true}, // an unknown parameter
		{"get", "/v1/watch/{type}", "/v1/watch/kv?prefix=k&from=1.1.1@m", "", true},
		{"get", "/v1/ring/locate", "/v1/ring/locate?type=kv&key=k", "", false},
		{"post", "/v1/changes:plan", "/v1/changes:plan", `{"replicas":[{"type":"kv","replicas":2}],"accept":["replicas"]}`,
			false},
		{"post", "/v1/changes", "/v1/changes", `{"replicas":[{"type":"kv","replicas":2}],"accept":["replicas"]}`,
			false},
		{"get", "/v1/changes", "/v1/changes", "", false},
		{"get", "/v1/status", "/v1/status", "", false},
		{"get", "/v1/members", "/v1/members", "", false},
		{"get", "/v1/may-stop", "/v1/may-stop", "", false},
		{"get", "/v1/placement", "/v1/placement", "", false},
		{"get", "/v1/operator/raft", "/v1/operator/raft", "", false},
		{"put", "/v1/limits", "/v1/limits", `{}`, false},
		{"get", "/v1/openapi.json", "/v1/openapi.json", "", false},
		{"post", "/v1/leave", "/v1/leave", "", true}, // it is the last member
		{"get", "/v1/events", "/v1/events?follow=false", "", false},
		{"get", "/livez", "/livez", "", false},
	} {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(strings.ToUpper(x.verb), "http://localhost"+x.sent, strings.NewReader(x.body)))
		o, found := d.Paths[x.path][x.verb]
		if !found {
			t.Fatalf("%s %s is not in the document", x.verb, x.path)
		}
		a, found := o.Responses[fmt.Sprint(w.Code)]
		if !found {
			a = o.Responses["default"]
		}
		if a.Ref != "" {
			a = d.Components.Responses["Problem"]
		}
		if !found != x.refused {
			t.Errorf("%s %s is answered %d: %s", x.verb, x.sent, w.Code, w.Body)
		}
		media, _, _ := strings.Cut(w.Header().Get("Content-Type"), ";")
		c, found := a.Content[media]
		if media != "" && !found {
			t.Errorf("%s %s is answered in %s", x.verb, x.sent, media)
		}
		if !strings.HasSuffix(media, "json") {
			continue
		}
		var got any
		in := json.NewDecoder(w.Body)
		in.UseNumber() // an integer of 64 bits does not fit into a float64
		if err := in.Decode(&got); err != nil {
			t.Fatal(err)
		}
		if why := misfit(d.whole, c.Schema, got); why != "" {
			t.Errorf("%s %s: %s", x.verb, x.sent, why)
		}
	}
}

// misfit returns where a value differs from its schema, or "".
func misfit(whole, of, value any) string {
	s, _ := of.(map[string]any)
	if ref, ok := s["$ref"].(string); ok {
		return misfit(whole, lookUp(whole, ref), value)
	}
	if either, ok := s["anyOf"].([]any); ok { // the second one is null
		if value == nil {
			return ""
		}
		return misfit(whole, either[0], value)
	}
	kind := "null"
	switch v := value.(type) {
	case map[string]any:
		kind = "object"
		required, _ := s["required"].([]any)
		for _, name := range required {
			if _, isPresent := v[name.(string)]; !isPresent {
				return fmt.Sprint(name, " is missing")
			}
		}
		properties, _ := s["properties"].(map[string]any)
		for name, x := range v {
			inside := properties[name]
			if inside == nil {
				inside = s["additionalProperties"]
			}
			if inside == nil && properties != nil {
				return name + " is not described"
			}
			if why := misfit(whole, inside, x); why != "" {
				return name + ": " + why
			}
		}
	case []any:
		kind = "array"
		for _, x := range v {
			if why := misfit(whole, s["items"], x); why != "" {
				return why
			}
		}
	case string:
		kind = "string"
	case bool:
		kind = "boolean"
	case json.Number:
		kind = "integer"
		if strings.ContainsAny(v.String(), ".eE") {
			kind = "number"
		}
	}
	switch want := s["type"].(type) {
	case string:
		if want != kind && !(want == "number" && kind == "integer") {
			return fmt.Sprintf("%v is %s, not %s", value, kind, want)
		}
	case []any:
		if !slices.Contains(want, any(kind)) {
			return fmt.Sprintf("%v is %s, not %v", value, kind, want)
		}
	}
	return ""
}
