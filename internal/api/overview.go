package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/internal/member"
	"chainmail/internal/status"
)

// Overview describes the health and current activity of a cluster, for the web console.
type Overview struct {
	Health StatusProblem `json:"health"` // the first of Status.Problems, or one with the level good
	Status Status        `json:"status"`
	Right  string        `json:"right"` // of the caller: read, write or operate
	// Types has the actor types of this member. Workflows and Topics are among them.
	Types     []string `json:"types"`
	Workflows []string `json:"workflows"`
	Topics    []string `json:"topics"`
	// Fields has the fields of each type's state in the order of their declaration, without values. It
	// lacks kv and counter.
	Fields map[string][]StateField `json:"fields"`
	// Totals has the types that have keys. It is nil if no member has sent its counts.
	Totals []admin.TypeTotal `json:"totals"`
	// Endings has the last change if it has ended, and the earlier ones that have leavers, newest first.
	Endings []status.Ending `json:"endings,omitempty"`
	admin.Overview
}

const (
	// overviewTTL is how long an overview is cached. The cache makes the load on the members
	// independent of the number of viewers.
	overviewTTL     = time.Second
	overviewTimeout = 5 * time.Second
)

// overviews caches the latest overview of the cluster's activity, so that many viewers cause no
// more load than one. Concurrent requests share one computation.
type overviews struct {
	mu   sync.Mutex
	last *overviewResult
}

type overviewResult struct {
	ready chan struct{} // closed when the other fields are set
	at    time.Time
	Overview
	err error
}

// get returns the cached cluster overview if it is fresh or still being computed. Otherwise it
// computes a new one in the background. Wait for the result's ready channel before reading it.
func (o *overviews) get(create func(context.Context) (Overview, error)) *overviewResult {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.last != nil {
		select {
		case <-o.last.ready:
			if time.Since(o.last.at) < overviewTTL {
				return o.last
			}
		default:
			return o.last
		}
	}
	x := &overviewResult{ready: make(chan struct{})}
	o.last = x
	go func() { // ends after overviewTimeout at the latest
		ctx, done := context.WithTimeout(context.Background(), overviewTimeout)
		defer done()
		x.Overview, x.err = create(ctx)
		x.at = time.Now()
		close(x.ready)
	}()
	return x
}

func (h *clusterHandlers) overview(_ context.Context, r *http.Request, _ NoBody) (Overview, error) {
	x := h.overviews.get(h.overviewNow)
	select {
	case <-x.ready:
	case <-r.Context().Done():
		return Overview{}, r.Context().Err()
	}
	if x.err != nil {
		return Overview{}, x.err
	}
	out := x.Overview
	has, _, _ := h.auth.rights(r)
	out.Right = has.String()
	return out, nil
}

func (h *clusterHandlers) overviewNow(ctx context.Context) (Overview, error) {
	totals := make(chan []admin.TypeTotal, 1) // both requests may wait for a silent member
	go func() { totals <- member.Of(h.node).Reporter.TypeTotals(ctx) }()
	all, err := h.node.Admin().Overview(ctx)
	out := Overview{Status: member.Of(h.node).Reporter.Status(ctx, all), Overview: all, Totals: <-totals,
		Types: h.types.typeNames(), Workflows: h.types.workflows(), Topics: h.types.topics(), Fields: h.types.fields()}
	out.Endings = slices.Collect(status.Endings(h.coord.Placement()))
	out.Health = out.Status.Headline()
	return out, err
}
