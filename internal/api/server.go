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
	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/internal/schema"
)

// Options configure a Server.
type Options struct {
	// Allow returns what the sender of a request may do. If it is set, grants and certificates do
	// not count.
	Allow   func(r *http.Request) Right
	Grants  Grants
	Cluster string                // name of the cluster in the certificates of callers. Without grants, they need one. "": certificates do not count, and without grants everybody may do everything
	Metrics http.Handler          // serves /metrics; may be nil
	Leave   func(dropPinned bool) // starts leaving in the background; may be called more than once
	Version string                // version of the program
	Hosts   []string              // names of this member, as HostName returns them; loopback names are always allowed
	// Certificate returns the member's certificate. The names in it are the member's, too. It is
	// nil without TLS.
	Certificate func() (*tls.Certificate, error)
	Origins     []string // web pages that may use the API, as https://host:port in lower case
}

// Server serves the API of one member.
type Server struct {
	node                   *chainmail.Node
	opt                    Options
	types                  map[string]actor.Registered // besides kv and counter
	mux                    *http.ServeMux
	routes                 []route
	keyed                  map[string]http.Handler // those with a key, by HTTP method and the beginning of the path; see byKey
	grants                 atomic.Pointer[Grants]
	running                sync.Map // the requests that are being answered, see watched
	budget                 budget
	overviews              overviews
	clusterWaits, keyWaits waiters
	leaving                atomic.Bool
	closed                 chan struct{} // closed when feeds and blocking queries have to end
	closing                sync.Once
}

// MaxWait is the largest timeout of a request. Callers that want to wait longer ask again.
const MaxWait = 5 * time.Minute

const (
	maxBody    = 2 << 20  // a kv value of 1 MiB in base64, and some reserve
	maxRestore = 16 << 20 // one key with the largest state in base64, and all requests that it can remember
	defaultDue = 5 * time.Second
)

type handle func(s *Server, w http.ResponseWriter, r *http.Request) error

type route struct {
	pattern string
	right   Right
	handle  handle
}

// calls reports whether the route calls a method of an actor.
func (r route) calls() bool { return strings.Contains(r.pattern, " /v1/actors/{type}/") || r.watches() }

// maximum returns the size of the largest body.
func (r route) maximum() int64 {
	if r.pattern == "POST /v1/snapshot" {
		return maxRestore
	}
	return maxBody
}

func (r route) watches() bool { return strings.Contains(r.pattern, " /v1/watch/") }

// routes are all routes of the API. A test calls each one without the right that it needs.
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
	s := &Server{node: node, opt: opt, routes: routes, mux: http.NewServeMux(), keyed: map[string]http.Handler{}, closed: make(chan struct{}), types: map[string]actor.Registered{}}
	s.grants.Store(&opt.Grants)
	s.budget.maximum = func() int64 { return int64(node.Limits().HeldBytes) }
	for _, t := range node.Types() {
		s.types[actor.NameOf(t)] = t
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

// Leaving makes the server close each connection after its next answer, so that clients use other
// members before this one stops. If a change removes the member, this happens automatically.
func (s *Server) Leaving() { s.leaving.Store(true) }

func (s *Server) goes() bool {
	p := s.node.Coordinator().Placement()
	return s.leaving.Load() || membership.In(p.Previous, s.node.ID()) && !membership.In(p.Target, s.node.ID())
}

// Close ends the feeds and the blocking queries. Other requests continue.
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

// serve answers a request, if its caller has the right and there is room for its body. Callers
// without the right take no room.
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

// bodyLike is body with the type that errors show in place of v's.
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

// due returns a context that ends after the request's parameter timeout, or after 5 s.
func due(r *http.Request) (context.Context, context.CancelFunc, error) {
	d, err := duration(r, "timeout", defaultDue)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), d)
	return ctx, cancel, nil
}

// duration returns a parameter that is a time to wait, but at most MaxWait.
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
