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

// Config describes one start of a member.
type Config struct {
	ID, Address string
	ClusterID   string // the cluster that the member's data belongs to; "": it has none
	Incarnation uint64
	Starts      []uint64                           // random numbers of the incarnation's starts; the present start is last
	DataDir     string                             // "": nothing is kept on disk
	DownAfter   time.Duration                      // after this silence a member counts as lost
	Digest      func(*membership.Placement) uint64 // of a placement's rings
	Logger      hclog.Logger
}

// StartNumber returns the random number of the present start.
func (c *Config) StartNumber() uint64 { return c.Starts[len(c.Starts)-1] }

// Parts are the other parts of the member.
type Parts struct {
	Coordinator *coordinator.Coordinator
	Engine      *engine.Engine
	Host        *actor.Host
	Watch       *stall.Watch                                    // operations that may hang
	Bind        func(ctx context.Context, cluster string) error // ties the store of copies to a cluster; nil: copies are in memory only

	Changed     func()                                                                // is told that the log has a new placement
	Answer      func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) // answers requests that are not the log's
	Begin       func(engine.Call, time.Duration, func(core.Result)) (cancel func())   // see calls.Caller
	Pass        func(engine.Call, time.Duration, func()) core.Result                  // see calls.Caller
	AllowClient func(certificate, token string) func(typ, method string) bool         // returns what a client may call, nil for nothing; nil: clients may call everything
	Limits      func() core.Limits                                                    // of the engine, with defaults
	Closing     func() bool                                                           // reports whether new calls are refused
	Overloaded  func(to core.Key, method string) string                               // returns why this member cannot take a caller's message now, or ""
	OnRemoved   func(context.Context)                                                 // called before this member leaves the cluster; nil: nothing
	Abort       func() error                                                          // stops the member as a crash would
}

// env is shared by all roles: the description of this start, the other parts of the member, and
// its life.
type env struct {
	Config
	Parts     // set before opened is closed
	Transport *transport.Transport
	opened    chan struct{}   // closed by Start
	ctx       context.Context // ends when the member stops; set before opened is closed
	wg        sync.WaitGroup
}

// isOpen reports whether the other parts of the member are open.
func (e *env) isOpen() bool {
	select {
	case <-e.opened:
		return true
	default:
		return false
	}
}

// is reports whether m, an entry of a placement, shows this start of this member.
func (e *env) is(m membership.Member) bool {
	return m.Incarnation == e.Incarnation && m.Start == e.StartNumber()
}
