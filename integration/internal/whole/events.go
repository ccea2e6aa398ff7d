package whole

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

// injector applies the faults of a script to a world.
type injector struct{ *world }

// runEvent waits until an event is due, runs it, and undoes it after e.Lasts.
func (w injector) runEvent(e Event) {
	time.Sleep(time.Until(w.began.Add(e.At)))
	w.log.Info("event", "what", e.String())
	if !e.isHarmless() {
		defer w.beginFault()()
	}
	id, to := fmt.Sprint("m", e.Who), fmt.Sprint("m", e.Whom)
	switch e.What {
	case Cut:
		w.breakFor(e.Lasts, link{id, to})
	case CutBoth:
		w.breakFor(e.Lasts, link{id, to}, link{to, id})
	case Slow:
		w.delay(id, to, e.delay())
		time.Sleep(e.Lasts)
		w.delay(id, to, 0)
	case Isolate:
		w.breakFor(e.Lasts, w.linksToRunning(id)...)
	case CutClient:
		w.breakFor(e.Lasts, link{clientHost, id})
	case CutAnswers:
		w.breakFor(e.Lasts, link{id, clientHost})
	case Pause:
		w.breakFor(e.Lasts, append(w.linksToRunning(id), link{clientHost, id}, link{id, clientHost})...)
	case Split:
		w.breakFor(e.Lasts, w.linksBetweenPairs()...)
	case Kill:
		if w.awaitSafeToStop(e.Who) {
			w.kill(e.Who)
			w.wg.Go(w.probe)
			w.restartAfter(e)
		}
	case Terminate:
		if w.awaitSafeToStop(e.Who) {
			if !w.script.Durable { // as the cluster command does on SIGTERM
				w.leave(e.Who, chainmail.UntilRestart(), chainmail.Accept(membership.WarningsExcept(admin.WarnPinned)...))
			}
			w.shutDown(e.Who)
			w.restartAfter(e)
		}
	case JoinRing, MissingType:
		w.joinRing(w.add(e.What == MissingType))
	case JoinAndDie:
		i := w.add(false)
		w.wg.Go(func() { w.joinRing(i) })
		time.Sleep(max(e.Lasts, time.Nanosecond)) // it must have started
		if w.isOnRing(i) && !w.awaitSafeToStop(i) {
			return // it may have the only copies of some keys
		}
		w.allowOffRing(i)
		w.kill(i)
	case Standby:
		w.runStandby(e)
	case Stray:
		w.runStray(e)
	case Hang, Break:
		w.injectDiskFault(e)
	case Fill:
		w.fillDisk(e)
	case SetReplicas:
		w.setReplicas(e.Who)
	case Cordon:
		w.cordon(e)
	case MoveKeys:
		w.moveKeys(e)
	case Reweigh:
		w.reweigh(e)
	}
}

// linksToRunning returns the links between a member and the others that run, in both directions.
func (w injector) linksToRunning(id string) (out []link) {
	for _, m := range w.running() {
		if m.id != id {
			out = append(out, link{id, m.id}, link{m.id, id})
		}
	}
	return out
}

// linksBetweenPairs returns all links except those within a pair of members.
func (w injector) linksBetweenPairs() (out []link) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, a := range w.members {
		for j, b := range w.members {
			if i/2 != j/2 {
				out = append(out, link{a.id, b.id})
			}
		}
	}
	return out
}

func (w injector) breakFor(d time.Duration, links ...link) {
	w.breakDuring(func() { time.Sleep(d) }, links...)
}

// breakDuring breaks links until wait returns.
func (w injector) breakDuring(wait func(), links ...link) {
	for _, l := range links {
		w.setBroken(l.from, l.to, true)
	}
	w.wg.Go(w.probe)
	wait()
	for _, l := range links {
		w.setBroken(l.from, l.to, false)
	}
	w.probe()
}

// restartAfter starts a stopped member after e.Lasts. If that is 0, the member is gone permanently.
func (w injector) restartAfter(e Event) {
	if e.Lasts == 0 {
		w.allowOffRing(e.Who)
		return
	}
	time.Sleep(e.Lasts)
	if w.snapshot(e.Who).wantOnRing { // another event may have stopped it permanently at the same time
		w.start(e.Who)
	}
}

// isOnRing reports whether a member is on the ring.
func (w *world) isOnRing(i int) bool {
	n := w.newest()
	return n != nil && membership.In(coordinator.Of(n).Placement().Base, fmt.Sprint("m", i))
}

// allowOffRing notes that a member need not be on the ring any more.
func (w *world) allowOffRing(i int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.members[i].wantOnRing = false
}

// awaitSafeToStop waits until the cluster is stable, and reports whether member i may be stopped.
// Like an operator, it asks the others whether they are ready. A member may lose its copies when it
// stops, and the cluster survives that for only one member at a time.
func (w injector) awaitSafeToStop(i int) bool {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		// The check takes time, in which another event may find the cluster stable too.
		stops := w.stops.Load()
		if w.checkStable() == nil && w.stops.CompareAndSwap(stops, stops+1) {
			w.mu.Lock()
			ok := w.members[i].up && w.members[i].wantOnRing
			w.mu.Unlock()
			n := w.newest()
			return ok && n != nil && len(coordinator.Of(n).Placement().Base) > 2
		}
	}
	return false
}

var errNoMember = errors.New("no member runs")

// checkStable returns an error while it is not safe to stop another member.
func (w *world) checkStable() error {
	n := w.newest()
	if n == nil {
		return errNoMember
	}
	p := coordinator.Of(n).Placement()
	if p.Running != nil || p.Stage != membership.StageStable || len(p.Base) == 0 {
		return fmt.Errorf("placement %s waits for %v", p, membership.Waiting(p))
	}
	w.mu.Lock()
	var all []member
	for _, m := range w.members {
		all = append(all, *m)
	}
	l, broken := w.links.anyBroken()
	w.mu.Unlock()
	if broken {
		return fmt.Errorf("the link from %s to %s is broken", l.from, l.to)
	}
	for _, m := range all { // a member that is gone permanently counts as a replica until it is removed from the ring
		if !m.wantOnRing {
			if !m.up && membership.In(p.Base, m.id) {
				return fmt.Errorf("%s is dead and still on the ring", m.id)
			}
			continue
		}
		if !m.up || m.diskFaulty || m.diskFull {
			return fmt.Errorf("%s does not run", m.id)
		}
		if !membership.In(p.Base, m.id) {
			return fmt.Errorf("%s is not on the ring %v", m.id, p.Base)
		}
		if c := coordinator.Of(m.node); !c.HasLeader() || c.AwaitsVote() {
			return fmt.Errorf("%s has no leader, or no vote yet", m.id)
		}
		if record, _ := p.Member(m.id); record.DiskFull {
			return fmt.Errorf("the disk of %s is listed as full", m.id)
		}
		for _, c := range m.node.Admin().Ready(context.Background()) {
			if !c.OK {
				return fmt.Errorf("%s is not ready: %s: %s", m.id, c.Name, c.Why)
			}
		}
	}
	return nil
}

// leave takes a member out of the cluster. Call shutDown afterwards.
func (w *world) leave(i int, opts ...chainmail.ChangeOption) {
	w.update(i, func(m *member) { m.stopping = true })
	ctx, done := context.WithTimeout(context.Background(), time.Minute)
	defer done()
	if err := w.snapshot(i).node.Leave(ctx, opts...); err != nil {
		w.log.Warn("leave", "member", memberID(i), "error", err)
	}
}

// shutDown stops a member gracefully, and ends its process.
func (w *world) shutDown(i int) {
	defer w.lockProcess(i)()
	w.update(i, func(m *member) { m.stopping = true })
	w.snapshot(i).node.Close()
	w.endProcess(i)
}

// joinRing starts a new member and puts it on the ring. It asks only once, because the cluster must
// remember the request whatever faults follow.
func (w *world) joinRing(i int) {
	w.update(i, func(m *member) { m.wantOnRing = !m.missingType })
	if w.start(i) == nil {
		return
	}
	ctx, done := context.WithTimeout(context.Background(), w.script.Length+healTimeout)
	defer done()
	err := w.snapshot(i).node.JoinRing(ctx, chainmail.Accept(w.script.accepted()...))
	switch m := w.snapshot(i); {
	case m.missingType && err == nil: // it came before any member of the ring had the type
		w.update(i, func(m *member) { m.wantOnRing = true })
	case m.wantOnRing && m.up && err != nil:
		w.found.add("join", "%s does not join the ring: %v", m.id, err)
	}
}

// runStandby starts a member that only follows the Raft log, and kills it. It must be possible to
// remove the dead member like any other.
func (w injector) runStandby(e Event) {
	i := w.add(false)
	m := w.start(i)
	if m == nil {
		return
	}
	time.Sleep(e.Lasts)
	listed := func() bool {
		n := w.newest()
		if n == nil {
			return true
		}
		_, ok := coordinator.Of(n).Placement().Member(m.id)
		return ok
	}
	known := listed()
	w.kill(i)
	if !known {
		return
	}
	var err error
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
		if !listed() {
			return
		}
		if n := w.newest(); n != nil {
			ctx, done := context.WithTimeout(context.Background(), 5*time.Second)
			_, err = n.Coordinator().Submit(ctx, admin.ChangeRequest{Remove: []string{m.id}, By: "whole"})
			done()
		}
	}
	if w.checkStable() == nil {
		w.found.add("standby", "%s followed the log, died, and cannot be removed: %v", m.id, err)
	}
}

// setReplicas changes the replica count of the ledgers. It keeps trying for a minute, because another
// change may have to end first.
func (w injector) setReplicas(replicas int) {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
		n := w.newest()
		if n == nil || coordinator.Of(n).Placement().Count(ledgerType) == replicas {
			continue
		}
		ctx, done := context.WithTimeout(context.Background(), 5*time.Second)
		q := admin.ChangeRequest{Replicas: []admin.Count{{Type: ledgerType, Replicas: replicas}}, By: "whole", Accept: w.script.accepted()}
		_, err := n.Coordinator().Submit(ctx, q)
		done()
		if err == nil {
			return
		}
	}
}

// runStray runs a second process with a member's id, its own address and no state. It must not take
// the member's place.
func (w injector) runStray(e Event) {
	w.mu.Lock()
	m := w.members[e.Who]
	s := w.newMember(m.id, fmt.Sprint("stray", e.Who))
	isMember := m.up && coordinator.Of(m.node).Joined() // before that, either process may become the member
	w.mu.Unlock()
	if !isMember || w.script.Founders == 1 {
		return
	}
	addr := chainmailtest.Address(s.host)
	if _, err := w.startNode(e.Who, s); err != nil {
		return // it was refused
	}
	for end := time.Now().Add(e.Lasts); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		n := w.newest()
		w.mu.Lock()
		vacant := !m.up || m.stopping || m.node.Err() != nil // the second process may take its place
		m.replaced = m.replaced || vacant
		w.mu.Unlock()
		if n == nil || vacant {
			break
		}
		for _, x := range coordinator.Of(n).Status().Servers {
			if x.ID == s.id && x.Address == addr {
				w.found.add("stray", "a stray process took the place of %s, which runs: Raft has its address %s", s.id, x.Address)
			}
		}
		if x, ok := coordinator.Of(n).Placement().Member(s.id); ok && x.Address == addr {
			w.found.add("stray", "a stray process took the place of %s, which runs: the placement has its address %s", s.id, x.Address)
		}
	}
	w.net.Kill(s.host)
}

// fillDisk makes a disk full. Calls must fare no worse than if its member had crashed.
func (w injector) fillDisk(e Event) {
	w.mu.Lock()
	m := w.members[e.Who]
	d := m.disk
	if !m.up || d == nil {
		w.mu.Unlock()
		return
	}
	m.diskFull = true
	w.allowDelay(crashDelay)
	w.mu.Unlock()
	w.noteLostMajorities()
	d.isFull.Store(true)
	w.wg.Go(w.probe)
	time.Sleep(e.Lasts)
	d.isFull.Store(false)
	time.Sleep(reconnectDelay) // the others learn of it, and send again what it has ignored
	w.mu.Lock()
	defer w.mu.Unlock()
	m.diskFull = false
	w.allowDelay(0) // its repair begins
}

var errDisk = errors.New("input/output error")

// injectDiskFault makes a disk hang or fail. A member that fails because of that is started again with a good
// disk.
func (w injector) injectDiskFault(e Event) {
	w.mu.Lock()
	m := w.members[e.Who]
	d := m.disk
	if !m.up || d == nil {
		w.mu.Unlock()
		return
	}
	m.diskFaulty = true
	m.failedOver = true
	w.allowDelay(diskHangDelay)
	w.mu.Unlock()
	w.noteLostMajorities()
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		m.diskFaulty = false
		w.allowDelay(0)
		w.awaitReady(m)
	}()
	w.wg.Go(w.probe)
	if e.What == Hang {
		// Nobody can notice the fault before the first write, which is late if no cluster has formed yet.
		d.hang(func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.allowDelay(diskHangDelay)
		})
		time.Sleep(e.Lasts)
		d.release()
	} else {
		d.fail(errDisk)
		time.Sleep(30 * time.Second)
	}
	select {
	case <-w.snapshot(e.Who).node.Done(): // a supervisor starts it again
		w.kill(e.Who)
		w.start(e.Who)
	default:
		d.fail(nil)
	}
}
