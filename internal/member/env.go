package member

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/internal/stall"
	"chainmail/transport"
)

// Config is the configuration of one start of a member, that is, of one process.
type Config struct {
	ID, Address string
	ClusterID   string // cluster that the member's data belongs to, or "" if none yet
	Incarnation uint64
	Starts      []uint64                           // random IDs of this incarnation's starts; the current one is last
	DataDir     string                             // "": nothing is kept on disk
	DownAfter   time.Duration                      // heartbeat timeout of the failure detector
	Digest      func(*membership.Placement) uint64 // returns the digest of a placement's rings
	Logger      hclog.Logger
}

// StartNumber returns the random ID of the current start of the member.
func (c *Config) StartNumber() uint64 { return c.Starts[len(c.Starts)-1] }

// Parts holds the components and callbacks that the rest of the node provides to this package.
type Parts struct {
	Coordinator *coordinator.Coordinator
	Engine      *engine.Engine
	Host        *actor.Host
	Watch       *stall.Watch                                    // tracks operations that may hang
	Bind        func(ctx context.Context, cluster string) error // binds the store to a cluster; nil if copies are kept only in memory

	Changed     func()                                                                // called when the Raft log has a new placement
	Answer      func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) // handles the requests that are not for the coordinator
	Begin       func(engine.Call, time.Duration, func(core.Result)) (cancel func())   // see calls.Caller
	Pass        func(engine.Call, time.Duration, func()) core.Result                  // see calls.Caller
	AllowClient func(certificate, token string) func(typ, method string) bool         // returns a client's permission check, or nil to deny it; if unset, all is allowed
	Limits      func() core.Limits                                                    // returns the engine's limits, with defaults applied
	Closing     func() bool                                                           // reports whether new calls are refused
	Overloaded  func(to core.Key, method string) string                               // returns the reason to refuse a call now, or ""
	OnRemoved   func(context.Context)                                                 // called before this member leaves the cluster; may be nil
	Abort       func() error                                                          // stops the member as a crash would
}

// env is the state that all components of Self share: the configuration, the other parts of the
// node, and the context and wait group of their goroutines.
type env struct {
	Config
	Parts     // set before opened is closed
	Transport *transport.Transport
	opened    chan struct{}   // closed by Start
	ctx       context.Context // ends when the member stops; set before opened is closed
	wg        sync.WaitGroup
}

// isOpen reports whether Start has been called, so that Parts and ctx may be used.
func (e *env) isOpen() bool {
	select {
	case <-e.opened:
		return true
	default:
		return false
	}
}

// is reports whether the placement entry m has this member's current incarnation and start.
func (e *env) is(m membership.Member) bool {
	return m.Incarnation == e.Incarnation && m.Start == e.StartNumber()
}
