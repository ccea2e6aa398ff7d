package api

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/host"
	"chainmail/internal/member"
	"chainmail/internal/schema"
)

// Options configure a Server.
type Options struct {
	// Allow returns the right of a request's sender. If it is set, Grants and client certificates
	// are ignored.
	Allow   func(r *http.Request) Right
	Grants  Grants
	Cluster string                // cluster name in client certificates, which are required if there are no Grants; "": certificates grant nothing, and without Grants all callers have all rights
	Metrics http.Handler          // serves /metrics; may be nil
	Leave   func(dropPinned bool) // starts leaving in the background; may be called more than once
	Version string                // version of the binary
	Hosts   []string              // accepted Host header values, normalized by HostName; loopback names are always accepted
	// Certificate returns the member's certificate, whose names are accepted in addition to Hosts.
	// It is nil without TLS.
	Certificate func() (*tls.Certificate, error)
	Origins     []string // allowed CORS origins, as https://host:port in lower case
}

// Server serves the API of one member.
type Server struct {
	node                   *chainmail.Node
	coord                  *coordinator.Coordinator // of node
	opt                    Options
	types                  map[string]*host.Type // besides kv and counter
	mux                    *http.ServeMux
	routes                 []route
	keyed                  map[string]http.Handler // handlers of routes that contain a key, by "METHOD path-prefix"; see byKey
	grants                 atomic.Pointer[Grants]
	running                sync.Map // requests in flight -> function that authorizes them again; see watched
	budget                 budget
	overviews              overviews
	clusterWaits, keyWaits waiters
	leaving                atomic.Bool
	closed                 chan struct{} // closed to end event streams and blocking queries
	closing                sync.Once
}

// MaxWait is the maximum timeout of a request. Callers that want to wait longer must send the
// request again.
const MaxWait = 5 * time.Minute

const (
	maxBody    = 2 << 20  // fits a 1 MiB kv value in base64, with some headroom
	maxRestore = 16 << 20 // fits one key with the maximum state size and a full dedup table, in base64
	defaultDue = 5 * time.Second
)

type handle func(s *Server, w http.ResponseWriter, r *http.Request) error

type route struct {
	pattern string
	right   Right
	handle  handle
}

// calls reports whether the route calls a method of an actor or watches keys.
func (r route) calls() bool { return strings.Contains(r.pattern, " /v1/actors/{type}/") || r.watches() }

// maximum returns the maximum size of the route's request body, in bytes.
func (r route) maximum() int64 {
	if r.pattern == "POST /v1/snapshot" {
		return maxRestore
	}
	return maxBody
}

func (r route) watches() bool { return strings.Contains(r.pattern, " /v1/watch/") }

// routes lists all routes of the API. A test checks that each one rejects callers without the
// required right.
var routes = []route{
	{"GET /livez", Open, (*Server).livez},
	{"GET /readyz", Open, (*Server).readyz},
	{"GET /metrics", Read, (*Server).metrics},
	{"GET /ui/", Open, (*Server).ui},
	{"GET /v1/openapi.json", Read, (*Server).openapi},
	{"GET /v1/status", Read, (*Server).status},
	{"GET /v1/overview", Read, (*Server).overview},
	{"GET /v1/members", Read, (*Server).members},
	{"GET /v1/placement", Read, (*Server).placement},
	{"GET /v1/events", Read, (*Server).events},
	{"GET /v1/operator/raft", Read, (*Server).raft},
	{"POST /v1/bootstrap", Operate, (*Server).bootstrap},
	{"POST /v1/join", Operate, (*Server).join},
	{"POST /v1/leave", Operate, (*Server).leave},
	{"PUT /v1/limits", Operate, (*Server).limits},
	{"GET /v1/upgrade", Read, (*Server).upgrade},
	{"POST /v1/upgrade:finalize", Operate, (*Server).finalizeUpgrade},
	{"GET /v1/ring/locate", Read, (*Server).locate},
	{"GET /v1/changes", Read, (*Server).changes},
	{"POST /v1/changes:plan", Read, (*Server).plan},
	{"POST /v1/changes", Operate, (*Server).submit},
	{"GET /v1/changes/{id}", Read, (*Server).progress},
	{"POST /v1/changes/{id}", Operate, (*Server).steer}, // {id}:pause, :resume, :abort
	{"POST /v1/operator/losses:plan", Read, (*Server).planLoss},
	{"POST /v1/operator/losses", Operate, (*Server).declareLost},
	{"POST /v1/operator/recovery:plan", Read, (*Server).planRecovery},
	{"POST /v1/operator/recovery", Operate, (*Server).recover},
	{"GET /v1/copies/{type}/{key...}", Read, (*Server).explain},
	{"GET /v1/watch/{type}/{key...}", Read, (*Server).watch},
	{"GET /v1/watch/{type}", Read, (*Server).watchAll},
	{"GET /v1/types", Read, (*Server).typeMethods},
	{"GET /v1/actors", Read, (*Server).list},
	{"GET /v1/snapshot", Operate, (*Server).save},
	{"POST /v1/snapshot", Operate, (*Server).restore},
	{"POST /v1/actors/{type}/{key}/{method}", Write, (*Server).ask},
	{"GET /v1/actors/{type}/{key}/{method}", Read, (*Server).ask}, // methods that only read
}

// NewServer returns the API server of a node.
func NewServer(node *chainmail.Node, opt Options) *Server {
	s := &Server{node: node, coord: coordinator.Of(node), opt: opt, routes: routes, mux: http.NewServeMux(),
		keyed: map[string]http.Handler{}, closed: make(chan struct{}), types: map[string]*host.Type{}}
	s.grants.Store(&opt.Grants)
	s.budget.maximum = func() int64 { return int64(node.Admin().Limits().QueuedBytes) }
	for _, t := range member.Of(node).Host.Types() {
		s.types[t.Name] = t
	}
	for _, r := range routes {
		h := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if err := s.serve(r, w, q); err != nil {
				writeProblem(w, err)
			}
		})
		verb, path, _ := strings.Cut(r.pattern, " ")
		if prefix := keyedPath(path); prefix != "" && strings.Contains(path, "{key") {
			s.keyed[verb+" "+prefix] = h
		} else {
			s.mux.Handle(r.pattern, h)
		}
	}
	s.mux.HandleFunc("/", func(w http.ResponseWriter, q *http.Request) {
		writeProblem(w, problem("unknown-path", "%s is not part of this API", asked(q)))
	})
	return s
}

// Leaving makes the server close each connection after its next response, so that clients move to
// other members before this one stops. The server does so automatically while a change is removing
// the member.
func (s *Server) Leaving() { s.leaving.Store(true) }

func (s *Server) goes() bool {
	p := s.coord.Placement()
	return s.leaving.Load() || membership.In(p.Previous, s.node.ID()) && !membership.In(p.Target, s.node.ID())
}

// Close ends all event streams and blocking queries. Other requests continue.
func (s *Server) Close() { s.closing.Do(func() { close(s.closed) }) }

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r = rooted(r)
	if err := s.elsewhere(r); err != nil {
		writeProblem(w, err)
		return
	}
	if shared(w, r) {
		return
	}
	if s.goes() {
		w.Header().Set("Connection", "close")
	}
	if h := s.byKey(r); h != nil {
		h.ServeHTTP(w, r)
		return
	}
	if !redirected(w, r) {
		s.mux.ServeHTTP(w, r)
	}
}

// serve authorizes a request, reserves memory budget for its body and calls the route's handler.
// Authorization comes first, so that unauthorized callers cannot use up the budget.
func (s *Server) serve(to route, w http.ResponseWriter, r *http.Request) error {
	r, done := s.watched(r, to)
	defer done()
	if err := s.allowed(r, to); err != nil {
		return err
	}
	mine := &part{budget: &s.budget}
	defer mine.leave()
	if !mine.admit(w, r, to.maximum()) {
		w.Header().Set("Connection", "close") // the body is not read
		return s.overloaded()
	}
	return to.handle(s, w, r)
}

func reply(w http.ResponseWriter, status int, v any) error {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	return json.NewEncoder(w).Encode(Exact(v))
}

// body parses a JSON body. Unknown fields are an error.
func body(r *http.Request, v any) error { return bodyLike(r, v, reflect.TypeOf(v).Elem()) }

// bodyLike is like body, but its error messages describe the type shown instead of v's type.
func bodyLike(r *http.Request, v any, shown reflect.Type) error {
	d := json.NewDecoder(r.Body)
	d.DisallowUnknownFields()
	err := d.Decode(v)
	if errors.Is(err, io.EOF) {
		return nil // an empty body is an empty object
	}
	var big *http.MaxBytesError
	switch {
	case errors.Is(err, errBodyBudget):
		return problem("overloaded", "%v", err)
	case errors.As(err, &big):
		return problem("bad-request", "the body has more than %d bytes", big.Limit)
	case err != nil:
		return problem("bad-request", "the body is not valid JSON for this request: %v", schema.Explain(err, shown))
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return problem("bad-request", "the body has more text after its JSON object")
	}
	return nil
}

// due returns the request's context with the timeout from ?timeout=, which defaults to 5 s.
func due(r *http.Request) (context.Context, context.CancelFunc, error) {
	d, err := duration(r, "timeout", defaultDue)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), d)
	return ctx, cancel, nil
}

// duration parses the named query parameter as a duration, capped at MaxWait. The argument without
// is the default if the parameter is absent.
func duration(r *http.Request, name string, without time.Duration) (time.Duration, error) {
	d, err := anyDuration(r, name, without)
	return min(d, MaxWait), err
}

func anyDuration(r *http.Request, name string, without time.Duration) (time.Duration, error) {
	text := r.URL.Query().Get(name)
	if text == "" {
		return without, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, problem("bad-request", "%s=%q is not a duration above 0", name, text)
	}
	return d, nil
}

func number(r *http.Request, name string, without uint64) (uint64, error) {
	text := r.URL.Query().Get(name)
	if text == "" {
		return without, nil
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, problem("bad-request", "%s=%q is not a number", name, text)
	}
	return n, nil
}
