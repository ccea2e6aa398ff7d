package api

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/member"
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
	// CheckUser, if set, is called for each request that needs a right. It returns an error to refuse
	// a user of this machine. It is for members that have no credentials to check.
	CheckUser func(r *http.Request) error
	Metrics   prometheus.Gatherer // served at /metrics; may be nil
	// Leave is called once the removal of this member is in the placement of a version, maybe more than once.
	Leave func(version uint64)
	Hosts []string // accepted Host headers besides loopback names, normalized by HostName
	// Certificate returns the member's certificate, whose names are accepted in addition to Hosts.
	// It is nil without TLS.
	Certificate func() (*tls.Certificate, error)
	Origins     []string // allowed CORS origins, as https://host:port in lower case
	// Hold, if set, is called for each authorized request that needs a right. It protects the request's
	// connection from eviction, or returns false if too many are protected.
	Hold func(r *http.Request) bool
	// HoldStream takes the place of Hold for an event stream.
	HoldStream func(r *http.Request) bool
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
	mux     *http.ServeMux
	keyed   []keyedRoute // see byKey
	closing sync.Once
}

// MaxWait is the maximum timeout of a request. Callers that want to wait longer must send the
// request again.
const MaxWait = 5 * time.Minute

const (
	maxBody        = 2 << 20  // for requests that carry no message; see maxMessageBody
	maxRestore     = 16 << 20 // fits one key with the maximum size (protocol.MaxKeyBytes), in base64
	defaultTimeout = 5 * time.Second
)

// NewServer returns the API server of a node.
func NewServer(node *chainmail.Node, opt Options) *Server {
	coord, types := coordinator.Of(node), newCatalog(node)
	auth := &authorizer{node: node, opt: opt, types: types}
	auth.grants.Store(&opt.Grants)
	long := &longRequests{node: node, coord: coord, auth: auth, closed: make(chan struct{})}
	long.budget = member.Of(node).Budget
	s := &Server{
		node: node, coord: coord, auth: auth, long: long,
		cluster: &clusterHandlers{node: node, coord: coord, types: types, opt: opt, auth: auth, long: long},
		actors:  &actorHandlers{node: node, types: types, auth: auth, long: long},
		mux:     http.NewServeMux(),
	}
	for _, r := range routes {
		h := http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if err := s.serve(r, w, q); err != nil {
				writeProblem(w, err)
			}
		})
		// http.ServeMux cleans paths, which could alter a key. byKey routes these instead.
		if prefix, rest, hasKey := strings.Cut(r.pattern, "{type}/{key"); hasKey {
			s.keyed = append(s.keyed, keyedRoute{prefix, strings.HasSuffix(rest, "/{method}"), h})
		} else {
			s.mux.Handle(r.pattern, h)
		}
	}
	s.mux.HandleFunc("/", s.unknownPath)
	return s
}

func (s *Server) unknownPath(w http.ResponseWriter, r *http.Request) {
	writeProblem(w, problem("unknown-path", "%s is not part of this API", requestLine(r)))
}

// IsLeaving reports whether the server is closed or the member is leaving. Each response should then close
// its connection, so that clients move to other members before this one stops.
func (s *Server) IsLeaving() bool {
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
	if s.IsLeaving() {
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

// serve authorizes a request, and calls the route's handler. Authorization comes first, so that
// unauthorized callers cannot use up the budget for bodies.
func (s *Server) serve(to route, w http.ResponseWriter, r *http.Request) error {
	r, done := s.auth.withReauthorization(r, to)
	defer done()
	if err := s.auth.authorize(r, to); err != nil {
		return err
	}
	// Probes, scrapers and browsers add parameters of their own to the routes outside /v1/.
	if strings.Contains(to.pattern, " /v1/") {
		if err := to.validateQuery(r); err != nil {
			return err
		}
	}
	// hold protects the connection from eviction, and returns false if too many are protected. Anybody
	// can use an open route, so those get no protection. Only calls of actors are refused for lack of
	// room, so that they cannot lock operators out.
	method, isCall := to.calledMethod(r)
	hold := s.auth.opt.Hold
	if to.media == "text/event-stream" {
		hold = s.auth.opt.HoldStream
	}
	if hold != nil && to.right > Open && !hold(r) && isCall {
		return s.refuse(to, r, problem("overloaded", "too many HTTP requests are in progress at member %s, "+
			"in total or from one address; ask another member, or raise limits.http_connections and limits.memory", s.node.ID()))
	}
	maxBytes := cmp.Or(to.maxBodyBytes, maxBody)
	if isCall {
		maxBytes = maxMessageBody(s.long.budget, to.minMessageBytes)
	}
	body := meterBody(w, r, s.long.budget, &s.long.budget.HTTPRequests.Arrivals, maxBytes)
	defer body.release()
	if t := s.actors.types.custom[r.PathValue("type")]; t != nil && t.Method(method) != nil {
		body.message = t.Method(method).Message
	}
	if to.isBlocking {
		// A blocking query first waits until the revision of the placement exceeds ?index=.
		if err := s.long.block(w, r); err != nil {
			return err
		}
	}
	err := to.handle(s, w, r)
	if err != nil && errors.Is(body.err, errBodyBudget) {
		return s.refuse(to, r, problem("overloaded", "member %s: %v", s.node.ID(), body.err))
	}
	if err != nil && !s.coord.Joined() && s.coord.ClusterID() == "" {
		// The member belongs to no cluster, so the usual hint would not help.
		return hints{"unavailable": NoClusterHint}.apply(err)
	}
	return err
}

// refuse counts r as a failed call if it is one, and returns p. The node never sees such a call.
func (s *Server) refuse(to route, r *http.Request, p *Problem) error {
	if method, isCall := to.calledMethod(r); isCall {
		member.Of(s.node).Caller.Measures.Refuse(r.PathValue("type"), method, p.Detail)
	}
	return p
}
