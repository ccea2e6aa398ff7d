package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/store"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/changes"
	"chainmail/internal/actors/host"
	"chainmail/internal/budget"
	"chainmail/internal/machine"
	"chainmail/internal/peer"
	"chainmail/internal/pki"
	"chainmail/internal/scan"
	"chainmail/internal/status"
	"chainmail/internal/watchdog"
	"chainmail/rpc"
	"chainmail/transport"
)

// Config is the configuration of one start of a member, that is, of one process.
type Config struct {
	ID, Address string
	ClusterID   string // cluster that the member's data belongs to, or "" if none yet
	Incarnation uint64
	Starts      []uint64                // random IDs of this incarnation's starts; the current one is last
	Code        uint32                  // see membership.Member.Code; set before Start
	Durable     bool                    // the copies survive a restart
	DownAfter   time.Duration           // heartbeat timeout of the failure detector
	MinVersion  *coordinator.MinVersion // nil: kept only in memory
	Rings       RingDigester
	Revoked     *pki.Revoked
	Logger      hclog.Logger
	OwnClock    machine.Clock // nil: time.Now
	ClockFile   ClockFile
	// BackupLocations has the locations of snapshots that the configuration names. Some may be empty.
	BackupLocations []string
}

// StartNumber returns the random ID that distinguishes this process from earlier starts of the
// same member.
func (c *Config) StartNumber() uint64 { return c.Starts[len(c.Starts)-1] }

// Parts holds the components that the rest of the node provides to this package.
type Parts struct {
	Budget      *budget.Budget
	Changes     *changes.Hub
	Coordinator *coordinator.Coordinator
	Engine      *engine.Engine
	Host        *host.Host
	Caller      *calls.Caller
	Reporter    *status.Reporter
	Scanner     *scan.Scanner
	Watch       *watchdog.Watch // tracks operations that may hang
	Store       *store.Store
	// Crash stops the member as a crash would, for tests. Running calls are not finished, and no
	// keys are handed over.
	Crash func() error

	// The application's callbacks from chainmail.Config. Both may be nil.
	AllowClient func(certificate, token string) func(typ, method string) bool
	OnRemoved   func(context.Context)
}

// env is the state that all components of Self share: the configuration, the other parts of the
// node, and the context and wait group of their goroutines.
type env struct {
	Config
	Parts     // set before opened is closed
	Transport *transport.Transport
	Clock     *Clock
	mux       peer.Mux
	opened    chan struct{}   // closed by Start
	ctx       context.Context // ends when the member stops; set before opened is closed
	wg        sync.WaitGroup

	done    chan struct{} // see Self.Done
	endOnce sync.Once
	err     error // set before done is closed
}

// end announces that this member is no longer part of the cluster, by closing the channel that
// Done returns. err is the reason, or nil if the member has left in the normal way.
func (e *env) end(err error) {
	e.endOnce.Do(func() {
		e.err = err
		close(e.done)
	})
}

// Done returns a channel that is closed when this member has left the cluster, was removed, or has
// failed.
func (e *env) Done() <-chan struct{} { return e.done }

// Err returns why this member was removed or has failed. It returns nil while the member is part
// of the cluster, and after it has left in the normal way.
func (e *env) Err() error {
	if !isClosed(e.done) {
		return nil
	}
	return e.err
}

// isRemoved reports whether this process has left the cluster, or was removed from it.
func (e *env) isRemoved() bool {
	return isClosed(e.done) && (e.err == nil || errors.Is(e.err, ErrRemoved))
}

// whyEnded returns the error for operations on a member that has left, was removed, or is closed. It
// matches ErrRemoved or rpc.ErrClosed, and is nil while the member runs.
func (e *env) whyEnded() error {
	switch {
	case e.isRemoved():
		return cmp.Or(e.err, fmt.Errorf("%w: %s has left; start it again to join with a new incarnation", ErrRemoved, e.ID))
	case isClosed(e.done):
		return fmt.Errorf("%w: %w", rpc.ErrClosed, e.err)
	case e.ctx.Err() != nil:
		return rpc.ErrClosed
	}
	return nil
}

// writeStore makes a write to a durable store under the watchdog.
func (e *env) writeStore(write func() error) error {
	if !e.Durable {
		return nil
	}
	return e.Watch.Write("copies", CopiesWrite, write)
}

// isOpen reports whether Start has been called, so that Parts and ctx may be used.
func (e *env) isOpen() bool { return isClosed(e.opened) }

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// isSelf reports whether the placement entry m describes this very process, that is, has this
// member's current incarnation and start ID.
func (e *env) isSelf(m membership.Member) bool {
	return m.Incarnation == e.Incarnation && m.Start == e.StartNumber()
}
