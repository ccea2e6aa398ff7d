package chainmail

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// closeTimeout is how long Close waits for an operation that hangs.
const closeTimeout = 10 * time.Second

// close stops the member. If orderly is true, other replicas first take over its keys; otherwise
// it stops as in a crash. Only the first call does the work, and later calls wait for it on a
// channel. It does not use sync.Once, because a goroutine blocked on one keeps the virtual clock
// of a synctest bubble from advancing.
func (n *parts) close(orderly bool) error {
	if n.caller.Drain() {
		// An earlier call has already begun to close the member.
		<-n.closed
		return n.closeErr
	}
	defer close(n.closed)
	defer n.limitProcess(0)
	done := make(chan error, 1)
	go func() {
		if orderly && n.self != nil {
			n.self.Yield() // on the leader, this waits for a write to Raft's log, which may hang
			n.self.AnnounceAttempts()
		}
		if orderly && n.engine != nil {
			n.storePromises()
		}
		n.stop()
		done <- n.closeParts(orderly)
	}()
	limit := time.NewTimer(closeTimeout)
	defer limit.Stop()
	select {
	case n.closeErr = <-done:
	case <-limit.C:
		// The components cannot be closed while a write hangs. Close the connections at least, so that
		// the other members see this one as gone.
		n.stop()
		if n.transport != nil {
			n.transport.Silence()
		}
		n.closeErr = fmt.Errorf("close member %s: a write hangs and is left behind; end the process", n.id)
	}
	return n.closeErr
}

// storePromises spares the other members the work that follows a crash. A failure loses nothing else.
func (n *parts) storePromises() {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout/2)
	defer cancel()
	if err := n.engine.StorePromises(ctx); err != nil {
		n.log.Debug("cannot store the held promises", "error", err)
	}
}

func (n *parts) closeParts(orderly bool) error {
	networkErr := make(chan error)
	go func() { networkErr <- n.closeNetwork() }()
	err := n.closeActors()
	err = errors.Join(<-networkErr, err)
	n.wg.Wait()
	if n.self != nil {
		n.self.Wait()
	}
	if n.store != nil {
		if orderly { // only now, because a running engine would answer that the keys do not exist
			err = errors.Join(err, n.store.DeleteIfDrained(context.Background()))
		}
		err = errors.Join(err, n.store.Close())
	}
	if n.reporter != nil {
		n.reporter.Close()
	}
	return err
}

func (n *parts) closeNetwork() (err error) {
	if n.coord != nil {
		err = n.coord.Close()
	}
	if n.transport != nil {
		err = errors.Join(err, n.transport.Close())
	}
	if n.dialer != nil {
		n.dialer.Close()
	}
	return err
}

func (n *parts) closeActors() (err error) {
	if n.engine != nil {
		err = n.engine.Close()
	}
	if n.host != nil {
		err = errors.Join(err, n.host.Close())
	}
	return err
}
