package whole

import (
	"errors"
	"time"

	"chainmail"
)

// restartInterval is how long a supervisor waits before it starts a process again.
const restartInterval = time.Second

// lockProcess waits until no other goroutine starts or ends a process of member i.
func (w *world) lockProcess(i int) (unlock func()) {
	lock := w.snapshot(i).processLock
	lock <- struct{}{}
	return func() { <-lock }
}

// start starts a member, the first time or again. It does nothing if the member runs. It returns
// nil if the member does not start.
func (w *world) start(i int) *member {
	defer w.lockProcess(i)()
	return w.startProcess(i)
}

// kill ends a member's process. The supervisor does not start it again.
func (w *world) kill(i int) {
	defer w.lockProcess(i)()
	w.endProcess(i)
}

// supervise waits until a process of member i ends by itself, and checks the reason. Like systemd
// with Restart=on-failure, it starts the member again after ErrRemoved, but not after a clean exit.
func (w *world) supervise(i int, node *chainmail.Node, killed <-chan struct{}) {
	select {
	case <-node.Done():
	case <-killed:
		return
	}
	defer w.lockProcess(i)()
	m := w.snapshot(i)
	if m.node != node || !m.up || m.stopping { // an event ends this process
		return
	}
	switch err := node.Err(); {
	case err == nil:
		if !m.isRetired {
			w.found.add("exit", "%s has ended without an error, although no operator has removed it", m.id)
		}
		w.endProcess(i)
	case errors.Is(err, chainmail.ErrRemoved):
		if !m.wasAway {
			w.found.add("exit", "%s was never down or cut off, but has ended with: %v", m.id, err)
		}
		w.endProcess(i)
		time.Sleep(restartInterval)
		w.startProcess(i)
	case !m.diskFaulty: // otherwise injectDiskFault starts it again
		w.found.add("exit", "%s has a good disk, but has failed: %v", m.id, err)
	}
}
