package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"chainmail/coordinator"
	"chainmail/internal/actors/calls"
	"chainmail/internal/budget"
)

// route declares an HTTP route. The server, the OpenAPI document and the client all follow from it.
type route struct {
	pattern       string // as for http.ServeMux
	name, summary string // for the OpenAPI document
	tag           tag    // likewise
	right         Right
	// permission returns the actor method whose permission suffices in place of right. It is nil if
	// none does.
	permission      func(*http.Request) string
	query, headers  []parameter
	isBlocking      bool        // a blocking query; see longRequests.block
	isPartial       bool        // no field of the request's body is required
	retry           retryPolicy // of the client; requests that modify nothing are always retried
	maxBodyBytes    int64       // 0: maxBody
	minMessageBytes int64       // see maxMessageBody
	status          int         // HTTP status on success; 0: 200
	media           string      // media type of the response; "": JSON, or plain text
	actions         []string    // path suffixes, as in {id}:pause; each replaces %s in summary

	// The remaining fields are set by jsonRoute and rawRoute.

	message, answer reflect.Type // of the JSON bodies; nil for NoBody
	handle          handleFunc
}

// A handleFunc returns an error only if it has written nothing, so that the server can send the error.
type handleFunc func(*Server, http.ResponseWriter, *http.Request) error

// parameter describes a path parameter, query parameter or header of a request.
type parameter struct {
	name, kind, about string
	required          bool
}

func optional(name, kind, about string) parameter {
	return parameter{name: name, kind: kind, about: about}
}

func required(name, kind, about string) parameter {
	return parameter{name: name, kind: kind, about: about, required: true}
}

// methodInPath, indexInPath and methodNamed are the values of route.permission.

func methodInPath(r *http.Request) string { return r.PathValue("method") }
func indexInPath(r *http.Request) string  { return calls.FindPrefix + r.PathValue("index") }

func methodNamed(name string) func(*http.Request) string {
	return func(*http.Request) string { return name }
}

// calledMethod returns the actor method for which a caller needs a permission to make request q,
// such as "watch" for a watch. ok is false if per-method permissions do not apply to the route.
func (r route) calledMethod(q *http.Request) (method string, ok bool) {
	if r.permission == nil {
		return "", false
	}
	return r.permission(q), true
}

// routes has all declared routes. It does not change after the package is initialized.
var routes []route

// NoBody is the type of a request or a response without a JSON body. Its value is nil.
type NoBody *struct{}

// handlers are the types whose methods serve routes.
type handlers interface {
	*Server | *clusterHandlers | *actorHandlers
	budget() *budget.Budget
}

func (s *Server) budget() *budget.Budget          { return s.long.budget }
func (h *clusterHandlers) budget() *budget.Budget { return h.long.budget }
func (h *actorHandlers) budget() *budget.Budget   { return h.long.budget }

func handlersOf[H handlers](s *Server) H {
	if h, ok := any(s.cluster).(H); ok {
		return h
	}
	if h, ok := any(s.actors).(H); ok {
		return h
	}
	return any(s).(H)
}

// jsonRoute declares a route whose bodies are the argument and the result of handle. The context
// that handle gets ends after ?timeout=. That of the request has no timeout.
func jsonRoute[In, Out any, H handlers](
	handle func(H, context.Context, *http.Request, In) (Out, error), to route,
) Route[In, Out] {
	return rawRoute[In, Out](func(h H, w http.ResponseWriter, r *http.Request) error {
		var in In
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			if err := readBody(r, &in); err != nil {
				return err
			}
		}
		return respond(h.budget(), w, r, cmp.Or(to.status, http.StatusOK), func(ctx context.Context) (Out, error) {
			return handle(h, ctx, r, in)
		})
	}, to)
}

// rawRoute declares a route whose handler reads the request and writes the response itself. For a
// stream, Out is the type of each event.
func rawRoute[In, Out any, H handlers](
	handle func(H, http.ResponseWriter, *http.Request) error, to route,
) Route[In, Out] {
	to.handle = func(s *Server, w http.ResponseWriter, r *http.Request) error {
		return handle(handlersOf[H](s), w, r)
	}
	to.message = bodyType(reflect.TypeFor[In]())
	to.answer = bodyType(reflect.TypeFor[Out]())
	return Route[In, Out]{declare(to)}
}

// declare completes a route, and adds it to routes.
func declare(to route) routeTarget {
	if to.isBlocking {
		to.query = slices.Concat(to.query, blockingParameters)
	}
	if to.retry == retrySetting {
		to.query = slices.Concat(to.query, []parameter{seenParameter})
		handle := to.handle
		to.handle = func(s *Server, w http.ResponseWriter, r *http.Request) error {
			ctx := coordinator.WithSeenRevision(r.Context(), uintParam(r, seenParameter.name, 0))
			return hints{"stale": "cluster status"}.apply(handle(s, w, r.WithContext(ctx)))
		}
	}
	if !to.takesIdempotencyKey() {
		to.handle = refusingIdempotencyKey(to.handle)
	}
	if to.message != nil {
		to.handle = decompressing(to.handle)
	}
	method, path, _ := strings.Cut(to.pattern, " ")
	if !modifies(method, path) {
		to.retry = retryAlways
	}
	routes = append(routes, to)
	return routeTarget{method: method, path: path, retry: to.retry}
}

func bodyType(t reflect.Type) reflect.Type {
	if t == reflect.TypeFor[NoBody]() {
		return nil
	}
	return t
}

// Route is the client's side of a route that takes an In and returns an Out. It is immutable.
//
//	page, err := api.Find.At("person", "age").Query(values).Call(ctx, client, nil)
type Route[In, Out any] struct{ target routeTarget }

// routeTarget is the part of a Route that does not depend on the types of its bodies.
type routeTarget struct {
	method, path, query string
	key                 string // for the query, if the path cannot have it; see survivesInPath
	retry               retryPolicy
}

// At returns r with the placeholders of its path, such as {key}, replaced by values in their order.
func (r Route[In, Out]) At(values ...string) Route[In, Out] {
	r.target.fill(values)
	return r
}

func (r *routeTarget) fill(values []string) {
	for _, value := range values {
		before, rest, _ := strings.Cut(r.path, "{")
		name, after, _ := strings.Cut(rest, "}")
		if strings.TrimSuffix(name, "...") == keyParameter && !survivesInPath(value) {
			r.path = strings.TrimSuffix(before, "/") + after
			r.key = value
		} else {
			r.path = before + escapeSegment(value) + after
		}
	}
}

// Query returns r with the given query parameters.
func (r Route[In, Out]) Query(values url.Values) Route[In, Out] {
	r.target.query = values.Encode()
	return r
}

// Idempotent returns r for a request that the caller knows to be safe to repeat, although not all
// requests of the route are.
func (r Route[In, Out]) Idempotent() Route[In, Out] {
	r.target.retry = retryAlways
	return r
}

// Path returns the path with its query.
func (r Route[In, Out]) Path() string { return r.target.pathAndQuery() }

func (r *routeTarget) pathAndQuery() string {
	query := r.query
	if r.key != "" {
		query = strings.TrimSuffix(keyParameter+"="+url.QueryEscape(r.key)+"&"+query, "&")
	}
	if query == "" {
		return r.path
	}
	return r.path + "?" + query
}

// Call sends in through c, and returns the answer. While a retry is safe, it tries the endpoints in
// turn: until ctx's deadline, or once each if ctx has none. A failed request returns a *Problem or
// an error that matches ErrNoEndpoint.
func (r Route[In, Out]) Call(ctx context.Context, c *Client, in In) (Out, error) {
	var out Out
	var message, answer any
	if bodyType(reflect.TypeFor[In]()) != nil {
		message = in
	}
	if bodyType(reflect.TypeFor[Out]()) != nil {
		answer = &out
	}
	err := r.target.call(ctx, c, message, answer)
	return out, err
}

// call is like Route.Call, but decodes the answer into out. in and out may be nil.
func (r routeTarget) call(ctx context.Context, c *Client, in, out any) error {
	if r.retry == retrySetting {
		shared := sharedRequestOf(ctx)
		if shared.seen == 0 {
			p, err := GetCurrentPlacement.Call(ctx, c, nil)
			if err != nil {
				return err
			}
			shared.seen = p.Revision
		}
		r.query = strings.TrimPrefix(fmt.Sprintf("%s&%s=%d", r.query, seenParameter.name, shared.seen), "&")
	}
	return c.do(ctx, r.method, r.pathAndQuery(), r.retry, in, out)
}
