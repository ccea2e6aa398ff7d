package api

import (
	"cmp"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

func TestPromisedRoutes(t *testing.T) {
	var api httpAPI
	for _, r := range routes {
		pattern := strings.ReplaceAll(r.pattern, "...", "")
		if r.actions == nil {
			api.addRoute(pattern, r)
		}
		for _, action := range r.actions {
			api.addRoute(pattern+":"+action, r)
		}
	}
	api.addBody("GET /v1/events answer ", reflect.TypeFor[admin.Event]())
	api.addBody("problem ", reflect.TypeFor[Problem]())
	for code, info := range codes {
		api.Add("problem code "+code, fmt.Sprint("status ", info.status))
	}
	for _, header := range []string{indexHeader, lastEventHeader} {
		api.Add(header, "header")
	}
	for typ, all := range Signatures(providedTypes(t)) {
		for _, m := range all {
			api.addMethod(actorsPath+typ+"/{key}/"+m.Name, m)
		}
	}
	api.Check(t, "../../docs/reference/promised/routes.txt", *update)
}

// providedTypes returns the actor types whose methods Chainmail defines, except for topics, which
// have routes. Where the application chooses a type, it is any.
func providedTypes(t *testing.T) []*host.Type {
	signals := []workflow.AnySignal{workflow.NewSignal[any]("SIGNAL"), workflow.NewUpdate[any, any]("UPDATE")}
	run := func(workflow.Context, any) (any, error) { return nil, nil }
	types, err := host.TypesOf([]actor.Registered{cron.Type, lock.Type, queue.Type,
		workflow.New("WORKFLOW", run, workflow.Options{Signals: signals})})
	if err != nil {
		t.Fatal(err)
	}
	return types
}

// httpAPI collects all that a client of the HTTP API can depend on.
type httpAPI struct{ testenv.Promises }

func (a *httpAPI) addRoute(name string, r route) {
	if r.right == Metrics { // the promise that read suffices is older
		a.Add(name+" right metrics", "suffices")
		r.right = Read
	}
	a.Add(name, fmt.Sprintf("right %s, status %d", r.right, cmp.Or(r.status, http.StatusOK)))
	for _, p := range slices.Concat(r.query, r.headers) {
		detail := p.kind
		if p.required {
			detail += ", required"
		}
		a.Add(name+" parameter "+p.name, detail)
	}
	a.addBody(name+" request ", r.message)
	a.addBody(name+" answer ", r.answer)
}

func (a *httpAPI) addMethod(name string, m *host.Method) {
	a.Add(name, "method")
	if m.ReadOnly {
		a.Add(name, "query")
	}
	a.addBody(name+" request ", m.Message)
	a.addBody(name+" answer ", m.Answer)
}

// addBody adds the JSON fields of a type, which is nil if there is no body.
func (a *httpAPI) addBody(name string, body reflect.Type) {
	if body != nil {
		a.addValue(name, schema.Of(body))
	}
}

// addValue adds a JSON value and its parts. Their names are paths as in jq, so that Go types can be
// renamed or moved.
func (a *httpAPI) addValue(path string, s *schema.Schema) {
	switch {
	case s.Items != nil:
		a.addValue(path+"[]", s.Items)
	case s.Others != nil:
		a.addValue(path+".*", s.Others)
	case s.Type == "object":
		for _, p := range s.Properties {
			a.addValue(path+"."+p.Name, p.Schema)
		}
	default:
		a.Add(strings.TrimSpace(path), cmp.Or(s.Encoding, s.Type, "any"))
	}
}
