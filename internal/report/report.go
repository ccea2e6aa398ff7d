// Package report provides introspection of a member and its cluster: member status, events and
// metrics, where a key is and why its calls are blocked, the progress of a change, and estimates
// of how much data a planned change would move.
//
// A Reporter reads the coordinator, the engine and the transport of its member, and changes
// nothing. For data that only other members have, it sends requests to their Reporters, which
// handle them in Answer.
package report

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/internal/calls"
	"chainmail/internal/detector"
	"chainmail/internal/memory"
	"chainmail/transport"
)

// Reporter reports for one member. It may be used from any goroutine.
type Reporter struct {
	Config
	events events
	ages   ages
	rings  atomic.Pointer[rings] // cache for the most recently used placement
	deaf   sync.Map              // ID of a member that did not answer List -> time until which List may skip it
	large  largeCopies
}

// Config holds the parts of a member that a Reporter reads.
type Config struct {
	ID, Address string
	Began       time.Time // when this member was started
	Log         *coordinator.Coordinator
	Engine      *engine.Engine
	Transport   *transport.Transport
	Store       store.Store // nil: copies are in memory only
	Logger      hclog.Logger

	Request     func(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) // asks another member's Reporter
	Links       func() detector.Links                                                                // broken links between members
	Unconfirmed func() []string                                                                      // see MemberStatus.UnconfirmedBy
	Hangs       func() string                                                                        // the hung operation that keeps this member from serving, or ""
	Gone        func() (now int, ever uint64)                                                        // members that no member can reach now, and how often that was detected
	Memory      *memory.Gauge                                                                        // memory pressure and usage of this process
	Requests    func() []calls.Measured                                                              // call counts and latencies, by method
	Minutes     func() []calls.Load                                                                  // call counts and latencies by minute, newest first
	Old         func() map[string]int64                                                              // number of keys whose states have an earlier schema version, by type
	Panics      func() uint64                                                                        // number of handlers that have panicked
	Limits      func() map[string]int                                                                // limits of this member, by name
	Certificate func() *tls.Certificate                                                              // nil: without TLS
}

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
	kindCopies                       // see list.go
	kindCopy                         // see settle.go
	kindActivity                     // the answer is an activity
)

// request sends a request to a member. If that is this member, it answers the request directly.
func (r *Reporter) request(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) {
	if member == r.ID {
		return r.Answer(ctx, kind, payload)
	}
	return r.Request(ctx, member, kind, payload)
}

// Answer answers a request from the Reporter of any member, including this one.
func (r *Reporter) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	switch kind {
	case kindStatus:
		s, err := r.self(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(s)
	case kindCopies:
		return r.copiesHere(ctx, payload)
	case kindCopy:
		return r.copyHere(ctx, payload)
	case kindExplain:
		var q explainRequest
		if err := json.Unmarshal(payload, &q); err != nil {
			return nil, err
		}
		var e core.Explanation
		k := core.Key{Type: q.Type, Name: string(q.Key)}
		if err := r.Engine.With(ctx, k, func(c *core.Core) { e = c.Explain(k) }); err != nil {
			return nil, err
		}
		return json.Marshal(Explanation{Member: r.ID, Explanation: e})
	case kindCount:
		counts, err := r.countHere(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(counts)
	case kindActivity:
		a, err := r.activityHere(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(a)
	}
	return nil, fmt.Errorf("request of kind %d is not known; do the members run the same version?", kind)
}
