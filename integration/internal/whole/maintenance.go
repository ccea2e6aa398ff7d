package whole

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/engine/store"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/syncx"
)

// prepareMaintenance adapts s to steps with maintenanceFaults.
func (s *Script) prepareMaintenance() {
	// They restart members and destroy stores. Each key must survive that.
	s.Durable = true
	s.Replicas = 3
	s.Type.Replicas = 0
	// Less work pays for the disks.
	s.Pause = max(s.Pause, time.Second)
	s.Shards = 1

	s.keepEvents(Cut, CutBoth, Slow, Isolate, Split, Kill, Terminate, Hang, Break, Fill)
	for i := range s.Events { // the steps wait for events, so those are short, and all members return
		e := &s.Events[i]
		e.At /= 2
		e.Lasts = max(e.Lasts/4, time.Second)
	}
	if s.RemoveDownAfter > 0 { // only a step of the life cycle may remove a member
		s.RemoveDownAfter = max(s.RemoveDownAfter, maxStepOutage)
		for _, e := range s.Events {
			s.RemoveDownAfter += e.Lasts
		}
	}
}

// runMaintenance runs a step with a fault that changes the program, address or store of members, and reports
// whether it has succeeded. ring has the members of the ring, with the victims first.
func (f *featureRun) runMaintenance(s Step, ring []int) bool {
	victim := ring[0]
	if s.Kind == Canary || s.Kind == RollOut || s.Kind == RollingUpdate {
		defer f.rollouts.begin()()
	}
	switch s.Kind { // these steps are planned, so no call may fail because of them
	case CorrectClock:
		return f.restart(victim, func(m *member) { m.clockShift -= clockCorrection })
	case Canary:
		if f.snapshot(victim).program.schema > 0 {
			return true
		}
		return f.restart(victim, withSchema(1)) && f.stayOnSchema(0) && f.restart(victim, withSchema(0))
	case RollOut:
		return f.rollOut(victim)
	case RollingUpdate:
		return f.runRollingUpdate(ring)
	case ReplaceProgram:
		return f.replaceProgram(ring)
	case Join:
		f.joinRing(f.add(false))
		return f.settle()
	case JoinAndLeave:
		return f.joinAndLeave()
	}

	// The other steps need members to stay dead, and an event might start them.
	f.wg.Wait()
	if !f.settle() {
		return false
	}
	if s.Kind == DeclareLost {
		// The loss excuses any earlier write that is missing, so those are checked now.
		f.finishCallers()
		f.startCallers()
		f.conditional.finish()
		defer f.startConditionalLoad()
		defer f.losses.begin()()
	}
	defer f.beginFault()()
	var ok bool
	switch s.Kind {
	case SwapAddress, SwapWiped:
		ok = f.swapAddresses(s.Kind, victim)
	case LoseWALBlocks:
		ok = f.loseWALBlocks(victim)
	case Suspend:
		ok = f.suspend(victim)
	case DeclareLost:
		ok = f.declareLost(victim, ring[1], ring[2])
		f.allowForNewMajority()
	}
	time.Sleep(reconnectDelay)
	if !ok || !f.settle() {
		return false
	}
	f.checkIdentities()
	return true
}

// until repeats a command of a step until it succeeds, and reports whether it has.
func (f *featureRun) until(what string, try func(context.Context) error) bool {
	return f.retry(what, 2*time.Minute, try)
}

func withSchema(version int) func(*member) {
	return func(m *member) { m.program.schema = version }
}

// restart gracefully restarts member i with changed settings, if possible during a handler. If there
// are other faults, it first waits until the cluster is healthy, as an operator would.
func (f *featureRun) restart(i int, change func(*member)) bool {
	f.snapshot(i).handlers.await(pick(f.rnd, delayedMethods...))
	if hasFaults := len(f.script.Events) > 0 || f.script.Seed%rolloutSeeds != 1; hasFaults && !f.settle() {
		return false
	}
	f.update(i, change)
	f.shutDown(i)
	return f.start(i) != nil && f.until("wait for "+memberID(i), func(ctx context.Context) error {
		return f.snapshot(i).node.WaitReady(ctx)
	})
}

// restartOthers changes the settings of all members except some. It restarts those that are in the
// cluster. The others have the new settings if they return.
func (f *featureRun) restartOthers(except []int, change func(*member)) bool {
	for _, i := range f.numbersOf(func(*member) bool { return true }) {
		if slices.Contains(except, i) {
			continue
		}
		if m := f.snapshot(i); !m.wantOnRing && !m.up {
			f.update(i, change)
		} else if !f.restart(i, change) {
			return false
		}
	}
	return true
}

// stayOnSchema lets the workers run for a while, and checks that no later schema version is written.
func (f *featureRun) stayOnSchema(version int) bool {
	time.Sleep(stepPause)
	return f.until("list the versioned keys", func(ctx context.Context) error {
		page, err := internalmember.Of(f.node(0)).List(ctx, raw.ListQuery{Type: versionedType, Limit: 100})
		for _, x := range page.Items {
			if schemaVersion := string(x.Pages["@schema"]); schemaVersion != "" && schemaVersion != fmt.Sprint(version) {
				f.found.add("schema", "%s was written in schema version %s, which a running member cannot read", x.Key, schemaVersion)
			}
		}
		return err
	})
}

// rollOut restarts all members with schema version 1. The canary is the first.
func (f *featureRun) rollOut(canary int) bool {
	if f.snapshot(canary).program.schema > 0 {
		return true
	}
	return f.restart(canary, withSchema(1)) && f.stayOnSchema(0) && f.restartOthers([]int{canary}, withSchema(1))
}

func (f *featureRun) joinAndLeave() bool {
	i := f.add(false)
	f.joinRing(i)
	f.update(i, func(m *member) { m.stopping = true })
	guest := f.snapshot(i)
	ok := guest.up && f.until("leave", func(ctx context.Context) error {
		return guest.node.Leave(ctx, chainmail.Accept(f.script.accepted()...))
	})
	f.kill(i)
	f.allowOffRing(i)
	return ok
}

// swapAddresses lets a member and the other cluster's member exchange their hosts. With SwapWiped,
// the member loses its disk. Otherwise all members are dead meanwhile, so that only the other
// cluster answers the first one that starts.
func (f *featureRun) swapAddresses(kind Fault, victim int) bool {
	// The other cluster has the longer history, so its answers do not look outdated.
	other := coordinator.Of(f.other.node)
	revision := min(f.placement().Revision, 100) // a recovery skips a million
	for limits := other.Placement().Limits; other.Placement().Revision < revision+5; {
		limits.Rate += 1 << 20
		if !f.until("set limits", func(ctx context.Context) error { return other.SetLimits(ctx, limits) }) {
			return false
		}
	}
	dead := f.numbersOf(func(m *member) bool { return m.up })
	if kind == SwapWiped {
		dead = []int{victim}
	}
	f.net.Kill(f.other.host)
	f.killAll(dead)
	if kind == SwapWiped {
		f.wipe(victim)
	}
	f.update(victim, func(m *member) { m.host, f.other.host = f.other.host, m.host })
	if !f.startOther() {
		return false
	}
	time.Sleep(stepPause) // for the entries that its own start causes
	other = coordinator.Of(f.other.node)
	before := other.Status().LastIndex
	if !f.startAll(dead) || !f.settle() {
		return false
	}
	if now := other.Status().LastIndex; now != before {
		f.found.add("foreign", "the Raft log of the other cluster has grown from %d to %d entries", before, now)
	}
	want := func(c admin.Conflict) bool {
		return c.ClusterID == other.ClusterID() && c.Address == chainmailtest.Address(f.other.host)
	}
	reports := func(m *member) bool { return slices.ContainsFunc(m.node.Admin().Conflicts(), want) }
	if !slices.ContainsFunc(f.running(), reports) {
		f.found.add("foreign", "no member reports the other cluster at the former address of m%d", victim)
	}
	return true
}

// checkIdentities checks that each cluster lists exactly its own processes.
func (f *featureRun) checkIdentities() {
	for _, cluster := range [][]*member{f.running(), {f.other}} {
		placement := coordinator.Of(cluster[0].node).Placement()
		for _, p := range cluster {
			if id := coordinator.Of(p.node).ClusterID(); (id == f.clusterID) == (p == f.other) {
				f.found.add("foreign", "%s at %s has joined the wrong cluster %s", p.id, p.host, id)
			}
			if m, _ := placement.Member(p.id); m.Incarnation != p.incarnation {
				f.found.add("foreign", "%s at %s has incarnation %x, but its cluster lists %x",
					p.id, p.host, p.incarnation, m.Incarnation)
			}
		}
	}
}

// zeroEndOfWAL zeroes the second half of each WAL file in the directory of a store, and at least its
// last block.
func zeroEndOfWAL(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "*.log"))
	for _, file := range files {
		wal, reading := os.ReadFile(file)
		used := usedWALBytes(wal)
		clear(wal[max(min(used/2, used-4096), 0):])
		err = errors.Join(err, reading, os.WriteFile(file, wal, 0o600))
	}
	return err
}

// usedWALBytes returns roughly how much of a WAL file is in use. Pebble recycles these files, so one
// may end with blocks of an earlier WAL. Zeroing those would lose no write.
func usedWALBytes(wal []byte) int {
	// Each block begins with a header that has the number of its WAL.
	const blockBytes, numberStart, numberEnd = 32 << 10, 7, 11
	for at := blockBytes; at+numberEnd <= len(wal); at += blockBytes {
		if !bytes.Equal(wal[at+numberStart:at+numberEnd], wal[numberStart:numberEnd]) {
			return at - blockBytes // the last block may be almost unused
		}
	}
	return len(wal)
}

// isWALFlushed reports whether the newest WAL file in the directory of a store is without a write.
func isWALFlushed(dir string) bool {
	const writeCountKey = "\xffwrites" // each write of a store contains it
	files, _ := filepath.Glob(filepath.Join(dir, "*.log"))
	if len(files) == 0 {
		return false
	}
	wal, err := os.ReadFile(files[len(files)-1])
	return err == nil && !bytes.Contains(wal, []byte(writeCountKey))
}

// loseWALBlocks zeroes the end of a member's WAL. The member must refuse
// to start with it. Then it gets a new store.
func (f *featureRun) loseWALBlocks(i int) bool {
	if f.script.Seed%2 == 0 {
		f.shutDown(i)
	} else {
		f.kill(i)
	}
	p := f.snapshot(i)
	dir := filepath.Join(p.dir, "copies")
	if isWALFlushed(dir) { // a purge has just run, so zeroing the WAL would lose nothing
		const purgeTime = 20 * time.Second // an interrupted purge begins again, and flushes once a second
		f.log.Info("the WAL is flushed", "member", p.id)
		return f.start(i) != nil && syncx.Sleep(f.ctx, purgeTime) && f.settle() && f.loseWALBlocks(i)
	}
	err := zeroEndOfWAL(dir)
	if err == nil {
		_, err = f.startNode(i, &p)
	}
	if !errors.Is(err, store.ErrDamaged) {
		f.found.add("wal", "%s has lost synced writes: got %v at its start, want ErrDamaged", p.id, err)
		return false
	}
	if err := errors.Join(os.RemoveAll(dir+".damaged"), os.Rename(dir, dir+".damaged")); err != nil {
		f.found.add("operator", "move the store of %s away: %v", p.id, err)
	}
	f.update(i, func(m *member) { m.incarnation = 0 })
	return f.start(i) != nil
}

// declareLost loses two members with their disks, while a third one has missed their newest writes.
// If that leaves no majority of voters, the Raft cluster is recovered.
func (f *featureRun) declareLost(stale int, lost ...int) bool {
	f.kill(stale)
	time.Sleep(2 * stepPause)
	f.killAll(lost)
	var ids []string
	for _, i := range lost {
		f.wipe(i)
		ids = append(ids, memberID(i))
	}
	if f.start(stale) == nil {
		return false
	}
	node := f.snapshot(stale).node
	c := coordinator.Of(node)
	// A leader that has lost its quorum takes a moment to step down, so each attempt asks again.
	return f.until("recover, and declare a loss", func(ctx context.Context) error {
		if !c.HasLeader() {
			if err := f.recoverAt(ctx, stale); err != nil {
				return err
			}
		}
		_, err := node.Admin().DeclareLost(ctx, admin.LossRequest{Members: ids, Why: fmt.Sprint(time.Now().Unix())})
		return err
	}) && f.startAll(lost)
}

// recoverAt recovers the Raft cluster at member i. If that has no vote, its error names the member to use.
func (f *featureRun) recoverAt(ctx context.Context, i int) error {
	c := coordinator.Of(f.snapshot(i).node)
	plan, err := c.PlanRecovery(ctx)
	if err == nil {
		_, err = c.Recover(ctx, admin.RecoveryRequest{Plan: plan.ID})
	}
	if err == nil {
		return nil
	}
	_, advice, _ := strings.Cut(err.Error(), "run this at member ")
	if _, notAdvised := fmt.Sscanf(advice, "m%d", &i); notAdvised != nil {
		return err
	}
	return f.recoverAt(ctx, i)
}

const (
	// maxStepOutage is longer than any of maintenanceFaults keeps a member down.
	maxStepOutage = 15 * time.Second
	// clockCorrection is by how much the step CorrectClock sets a clock back.
	clockCorrection = 10 * time.Minute
	// dueTimeout is how late a reminder or a delayed message may be.
	dueTimeout = healTimeout
)
