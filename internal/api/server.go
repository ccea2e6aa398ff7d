package api

import (
	"crypto/tls"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/calls"
)

// Options configure a Server.
type Options struct {
	// Allow returns the right of a request's sender. If it is set, Grants and client certificates
	// are ignored.
	Allow  func(r *http.Request) Right
	Grants Grants
	// Cluster is the cluster name in client certificates, which are required if there are no Grants.
	// If it is "", certificates grant nothing, and without Grants all callers have all rights.
	Cluster string
	Metrics prometheus.Gatherer   // served at /metrics; may be nil
	Leave   func(dropPinned bool) // starts leaving in the background; may be called more than once
	Version string                // version of the binary
	Rename  Renamer               // puts the name of the binary into hints
	Hosts   []string              // accepted Host headers besides loopback names, normalized by HostName
	// Certificate returns the member's certificate, whose names are accepted in addition to Hosts.
	// It is nil without TLS.
	Certificate func() (*tls.Certificate, error)
	Origins     []string // allowed CORS origins, as https://host:port in lower case
}

// Server serves the API of one member. It routes a request, has it authorized, and passes it to a
// method of clusterHandlers or actorHandlers.
type Server struct {
	node    *chainmail.Node
	coord   *coordinator.Coordinator // of node
	auth    *authorizer
	long    *longRequests
	cluster *clusterHandlers
	actors  *actorHandlers
	routes  []route
	mux     *http.ServeMux
	keyed   map[string]http.Handler // routes that contain a key, by "METHOD path-prefix"; see byKey
	budget  budget
	closing sync.Once
}

// MaxWait is the maximum timeout of a request. Callers that want to wait longer must send the
// request again.
const MaxWait = 5 * time.Minute

const (
	maxBody        = 2 << 20  // fits a 1 MiB kv value in base64, with some headroom
	maxRestore     = 16 << 20 // fits one key with the maximum size (core.MaxKeyBytes), in base64
	defaultTimeout = 5 * time.Second
)

// handle serves a route. It returns an error only if it has written nothing, so that the server can
// send that error as the response.
type handle func(s *Server, w http.ResponseWriter, r *http.Request) error

// onCluster adapts a method of clusterHandlers to the handler type of the route table. onActors
// does the same for actorHandlers.
func onCluster(f func(*clusterHandlers, http.ResponseWriter, *http.Request) error) handle {
	return func(s *Server, w http.ResponseWriter, r *http.Request) error { return f(s.cluster, w, r) }
}

func onActors(f func(*actorHandlers, http.ResponseWriter, *http.Request) error) handle {
	return func(s *Server, w http.ResponseWriter, r *http.Request) error { return f(s.actors, w, r) }
}

type route struct {
	pattern string
	right   Right
	handle  handle
}

// calledMethod returns the actor method for which a caller needs a permission to make request q,
// such as "watch" for a watch. ok is false if per-method permissions do not apply to the route.
func (r route) calledMethod(q *http.Request) (method string, ok bool) {
	_, method, isTopic := strings.Cut(r.pattern, " /v1/topics/{type}/")
	switch {
	case strings.Contains(r.pattern, " /v1/actors/{type}/"):
		return q.PathValue("method"), true
	case strings.Contains(r.pattern, " /v1/watch/"):
		return "watch", true
	case strings.Contains(r.pattern, " /v1/indexes/"):
		return calls.FindPrefix + q.PathValue("index"), true
	}
	return method, isTopic
}

// maxBodyBytes returns the maximum size of the route's request body, in bytes.
func (r route) maxBodyBytes() int64 {
	if r.pattern == "POST /v1/snapshot" {
		return maxRestore
	}
	return maxBody
}

// routes lists all routes of the API. A test checks that each one rejects callers without the
// required right.
var routes = []route{
	{"GET /livez", Open, onCluster((*clusterHandlers).livez)},
	{"GET /readyz", Open, onCluster((*clusterHandlers).readyz)},
	{"GET /metrics", Read, onCluster((*clusterHandlers).metrics)},
	{"GET /ui/", Open, (*Server).ui},
	{"GET /v1/openapi.json", Read, (*Server).openapi},
	{"GET /v1/status", Read, onCluster((*clusterHandlers).status)},
	{"GET /v1/overview", Read, onCluster((*clusterHandlers).overview)},
	{"GET /v1/members", Read, onCluster((*clusterHandlers).members)},
	{"GET /v1/placement", Read, onCluster((*clusterHandlers).placement)},
	{"GET /v1/events", Read, onCluster((*clusterHandlers).events)},
	{"GET /v1/operator/raft", Read, onCluster((*clusterHandlers).raft)},
	{"POST /v1/bootstrap", Operate, onCluster((*clusterHandlers).bootstrap)},
	{"POST /v1/join", Operate, onCluster((*clusterHandlers).join)},
	{"POST /v1/leave", Operate, onCluster((*clusterHandlers).leave)},
	{"PUT /v1/limits", Operate, onCluster((*clusterHandlers).limits)},
	{"GET /v1/upgrade", Read, onCluster((*clusterHandlers).upgrade)},
	{"POST /v1/indexes:drop", Operate, onCluster((*clusterHandlers).dropIndex)},
	{"POST /v1/upgrade:finalize", Operate, onCluster((*clusterHandlers).finalizeUpgrade)},
	{"GET /v1/ring/locate", Read, onCluster((*clusterHandlers).locate)},
	{"GET /v1/changes", Read, onCluster((*clusterHandlers).changes)},
	{"POST /v1/changes:plan", Read, onCluster((*clusterHandlers).plan)},
	{"POST /v1/changes", Operate, onCluster((*clusterHandlers).submit)},
	{"GET /v1/changes/{id}", Read, onCluster((*clusterHandlers).progress)},
	{"POST /v1/changes/{id}", Operate, onCluster((*clusterHandlers).steer)}, // {id}:pause, :resume, :abort
	{"POST /v1/operator/losses:plan", Read, onCluster((*clusterHandlers).planLoss)},
	{"POST /v1/operator/losses", Operate, onCluster((*clusterHandlers).declareLost)},
	{"POST /v1/operator/recovery:plan", Read, onCluster((*clusterHandlers).planRecovery)},
	{"POST /v1/operator/recovery", Operate, onCluster((*clusterHandlers).recover)},
	{"GET /v1/copies/{type}/{key...}", Read, onActors((*actorHandlers).explain)},
	{"GET /v1/watch/{type}/{key...}", Read, onActors((*actorHandlers).watch)},
	{"GET /v1/watch/{type}", Read, onActors((*actorHandlers).watchAll)},
	{"GET /v1/types", Read, onActors((*actorHandlers).typeMethods)},
	{"GET /v1/actors", Read, onActors((*actorHandlers).list)},
	{"GET /v1/snapshot", Operate, onActors((*actorHandlers).save)},
	{"POST /v1/snapshot", Operate, onActors((*actorHandlers).restore)},
	{"POST /v1/snapshot:begin", Operate, onActors((*actorHandlers).beginSnapshot)},
	{"POST /v1/snapshot:end", Operate, onActors((*actorHandlers).endSnapshot)},
	{"GET /v1/messages", Read, onActors((*actorHandlers).listMessages)},
	{"POST /v1/messages:retry", Operate, onActors((*actorHandlers).retryMessage)},
	{"POST /v1/messages:discard", Operate, onActors((*actorHandlers).discardMessages)},
	{"POST /v1/messages:pause", Operate, onActors((*actorHandlers).pauseMessages)},
	{"POST /v1/messages:resume", Operate, onActors((*actorHandlers).resumeMessages)},
	{"GET /v1/workflows", Read, onActors((*actorHandlers).listRuns)},
	{"GET /v1/indexes", Read, onActors((*actorHandlers).listIndexes)},
	{"GET /v1/indexes/{type}/{index}", Read, onActors((*actorHandlers).find)},
	{"GET /v1/topics", Read, onActors((*actorHandlers).listTopics)},
	{"GET /v1/topics/{type}/describe", Read, onTopic((*actorHandlers).describeTopic)},
	{"GET /v1/topics/{type}/read", Read, onTopic((*actorHandlers).readTopic)},
	{"POST /v1/topics/{type}/publish", Write, onTopic((*actorHandlers).publish)},
	{"POST /v1/topics/{type}/subscribe", Write, onTopic((*actorHandlers).subscribe)},
	{"POST /v1/topics/{type}/unsubscribe", Write, onTopic((*actorHandlers).unsubscribe)},
	{"POST /v1/actors/{type}/{key}/{method}", Write, onActors((*actorHandlers).ask)},
	{"GET /v1/actors/{type}/{key}/{method}", Read, onActors((*actorHandlers).ask)}, // methods that only read
}

// NewServer returns the API server of a node.
func NewServer(node *chainmail.Node, opt Options) *Server {
	coord, types := coordinator.Of(node), newCatalog(node)
	auth := &authorizer{node: node, opt: opt, types: types}
	auth.grants.Store(&opt.Grants)
	long := &longRequests{node: node, coord: coord, auth: auth, rename: opt.Rename, closed: make(chan struct{})}
	s := &Server{
		node: node, coord: coord, auth: auth, long: long,
		cluster: &clusterHandlers{node: node, coord: coord, opt: opt, auth: auth, long: long},
		actors:  &actorHandlers{node: node, types: types, auth: auth, long: long, rename: opt.Rename},
		routes:  routes, mux: http.NewServeMux(), keyed: map[string]http.Handler{},
	}
	s.budget.name = "limits.queued_bytes of this member"
	s.budget.maximum = func() int64 { return int64(node.Admin().Limits().QueuedBytes) }
	long.views.maximum = s.budget.maximum
	for _, r := range routes {
		h := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if err := s.serve(r, w, q); err != nil {
				writeProblem(w, opt.Rename.problem(err))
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
		writeProblem(w, opt.Rename.problem(problem("unknown-path", "%s is not part of this API", requestLine(q))))
	})
	return s
}

// isLeaving reports whether the server is closed or the member is leaving. Each response then closes
// its connection, so that clients move to other members before this one stops.
func (s *Server) isLeaving() bool {
	select {
	case <-s.long.closed:
		return true
	default:
		m, _ := s.coord.Placement().Member(s.node.ID())
		return m.State == membership.Leaving || m.State == membership.Draining || m.State == membership.Left
	}
}

// SetGrants replaces the grants, after the token file has changed. It cancels requests in flight
// that the new grants do not allow.
func (s *Server) SetGrants(g Grants) { s.auth.setGrants(g) }

// Close ends all event streams and blocking queries. Other requests continue, but close their
// connections.
func (s *Server) Close() { s.closing.Do(func() { close(s.long.closed) }) }

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	r = withLeadingSlash(r)
	if err := s.auth.checkHostAndOrigin(r); err != nil {
		writeProblem(w, err)
		return
	}
	if handleCORS(w, r) {
		return
	}
	if s.isLeaving() {
		w.Header().Set("Connection", "close")
	}
	if h := s.byKey(r); h != nil {
		h.ServeHTTP(w, r)
		return
	}
	if !redirectToCanonical(w, r) {
		s.mux.ServeHTTP(w, r)
	}
}

// serve authorizes a request, reserves memory budget for its body and calls the route's handler.
// Authorization comes first, so that unauthorized callers cannot use up the budget.
func (s *Server) serve(to route, w http.ResponseWriter, r *http.Request) error {
	r, done := s.auth.withReauthorization(r, to)
	defer done()
	if err := s.auth.authorize(r, to); err != nil {
		return err
	}
	// Probes, scrapers and browsers add parameters of their own to the routes outside /v1/.
	if strings.Contains(to.pattern, " /v1/") {
		if err := operations[to.pattern].validateQuery(r); err != nil {
			return err
		}
	}
	held := &reservation{budget: &s.budget}
	defer held.release()
	if !held.admit(w, r, to.maxBodyBytes()) {
		return s.overloaded()
	}
	err := to.handle(s, w, r)
	if err != nil && !s.coord.Joined() && s.coord.ClusterID() == "" {
		return hints{"unavailable": NoClusterHint}.apply(err)
	}
	return err
}
