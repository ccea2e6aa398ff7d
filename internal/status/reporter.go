package status

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/detector"
	"chainmail/transport"
)

// Reporter answers questions about one member and its cluster: status, events and metrics.
// It may be used from any goroutine.
type Reporter struct {
	Config
	events events
	ages   ages
	rings  atomic.Pointer[layouts] // cache for the most recently used placement
	limits atomic.Pointer[map[string]int]
}

// Config holds the parts of a member that a Reporter reads.
type Config struct {
	ID, Address string
	Began       time.Time // when this member was started
	Log         *coordinator.Coordinator
	Engine      *engine.Engine
	Transport   *transport.Transport
	Store       *store.Store
	Logger      hclog.Logger

	Member Member
	Caller *calls.Caller // provides the statistics of calls and the memory usage
	Host   *host.Host
	TLS    *transport.TLS // nil: without TLS
}

// Member gives a Reporter requests to other members, and this member's view of their reachability
// and of its own health. Package member implements it.
type Member interface {
	// RequestMember sends a request to the Reporter of another member.
	RequestMember(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error)
	// Links returns the broken links between members.
	Links() detector.Links
	// UnconfirmedBy is described at admin.MemberStatus.
	UnconfirmedBy() []string
	// Hangs describes the hung operation that keeps this member from serving, or returns "".
	Hangs() string
	// IsOut reports whether this process has left its cluster, or the cluster has gone on without it.
	IsOut() bool
	// Counts returns the number of members that no member can reach now, and the total number of
	// times that a member became unreachable.
	Counts() (now int, ever uint64)
	// ArchiveBytes is described at admin.StoreStatus.
	ArchiveBytes() int64
}

// ShowLimits sets the member's configured limits, by name, that are exported as metrics. It does
// not enforce them.
func (r *Reporter) ShowLimits(limits map[string]int) { r.limits.Store(&limits) }

// New returns a member's Reporter.
func New(c Config) *Reporter {
	r := &Reporter{Config: c}
	r.events.more = make(chan struct{})
	return r
}

// Kinds of the requests between Reporters.
const (
	kindStatus   uint8 = 0x50 + iota // the answer is a MemberStatus
	kindExplain                      // an explainRequest; the answer is an Explanation
	kindCount                        // the answer is the number of keys and bytes that the member holds, by type
	kindActivity                     // the answer is an activity
	kindIndexed                      // the name of a type, a slash and that of an index; the answer is an admin.IndexStatus
)

// request sends a request to a member. If that is this member, it answers the request directly.
func (r *Reporter) request(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) {
	if member == r.ID {
		return r.Answer(ctx, kind, payload)
	}
	return r.Member.RequestMember(ctx, member, kind, payload)
}

// requestJSON sends a request to a member, which may be this one, and decodes its JSON answer into
// out.
func (r *Reporter) requestJSON(ctx context.Context, member string, kind uint8, payload []byte, out any) error {
	b, err := r.request(ctx, member, kind, payload)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, out)
}

// Answer answers a request from the Reporter of any member, including this one.
func (r *Reporter) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	switch kind {
	case kindStatus:
		return toJSON(r.localStatus(ctx))
	case kindExplain:
		var q explainRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, err
		}
		var e core.Explanation
		k := protocol.Key{Type: q.Type, Name: string(q.Key)}
		if err := r.Engine.With(ctx, k, func(c *core.Core) { e = c.Explain(k) }); err != nil {
			return nil, err
		}
		return json.Marshal(explanation(r.ID, &e))
	case kindCount:
		return json.Marshal(r.Store.Totals().Types)
	case kindIndexed:
		return json.Marshal(localIndexStatus(r, string(payload)))
	case kindActivity:
		return toJSON(r.localActivity(ctx))
	}
	return nil, fmt.Errorf("request of kind %d is not known; do the members run the same version?", kind)
}

func toJSON(v any, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	return json.Marshal(v)
}
