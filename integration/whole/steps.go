package whole

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/engine/store"
)

// runStep runs a step. It reports whether the cluster is healthy afterwards.
func (f *fleet) runStep(s Step) bool {
	f.log.Info("step", "what", s.Kind, "member", s.Who)
	member := func(offset int) *process { return f.members[(s.Who+offset)%len(f.members)] }
	var ok bool
	switch s.Kind { // these steps are planned, so no call may fail
	case CorrectClock:
		member(0).clockOffset -= clockCorrection
		return f.restart(member(0), member(0).schema)
	case Canary:
		old := member(0).schema
		return old > 0 || f.restart(member(0), 1) && f.stayOnSchema(0) && f.restart(member(0), 0)
	case RollOut:
		return f.rollOut(member(0))
	case TryIndexes, RenameIndex, MigrateIndex:
		return f.changeIndexes(s.Kind, member(0))
	case JoinAndLeave:
		return f.joinAndLeave()
	}
	defer f.during(&f.faults)()
	switch s.Kind {
	case Partition:
		ok = f.partition(member(0))
	case SwapAddress, SwapWiped:
		ok = f.swapAddresses(member(0), s.Kind == SwapWiped)
	case LoseWALBlocks:
		ok = f.loseWALBlocks(member(0))
	case DeclareLost:
		defer f.during(&f.losses)()
		ok = f.declareLost(member(0), member(1), member(2))
	}
	time.Sleep(reconnectDelay)
	return ok && f.awaitReady(f.members...) && f.checkIdentities()
}

// restart gracefully restarts a member with a schema version, if possible during a handler.
func (f *fleet) restart(p *process, schema int) bool {
	p.awaitHandler(pick(f.rnd, delayedMethods...))
	f.end(p, true)
	p.schema = schema
	return f.start(p) && f.awaitReady(p)
}

// stayOnSchema lets the workers run for a while, and checks that no later schema version is written.
func (f *fleet) stayOnSchema(version int) bool {
	time.Sleep(stepPause)
	return f.until("list the accounts", func(ctx context.Context) error {
		page, err := f.node(0).List(ctx, admin.ListQuery{Type: accountType, Limit: 100})
		for _, x := range page.Items {
			if schemaVersion := string(x.Pages["@schema"]); schemaVersion != "" && schemaVersion != fmt.Sprint(version) {
				f.found.add("schema", "%s was written in schema version %s, which a running member cannot read", x.Key, schemaVersion)
			}
		}
		return err
	})
}

// rollOut restarts all members with schema version 1. The canary is the first.
func (f *fleet) rollOut(canary *process) bool {
	if canary.schema > 0 {
		return true
	}
	if !f.restart(canary, 1) || !f.stayOnSchema(0) {
		return false
	}
	if len(f.members) > 3 { // otherwise keys whose replicas all have the new version would wait
		f.hasTwoSchemas.Store(true)
		defer f.hasTwoSchemas.Store(false)
		finalize := func(ctx context.Context) error {
			_, err := coordinator.Of(canary.node).FinalizeSchema(ctx, accountType)
			_, err2 := coordinator.Of(canary.node).FinalizeSchema(ctx, citizens[1].typ.Name())
			return errors.Join(err, err2)
		}
		if !f.until("finalize the schemas", finalize) {
			return false
		}
	}
	for _, p := range f.members {
		if p != canary && !f.restart(p, 1) {
			return false
		}
	}
	return f.until("query the converted citizens", func(ctx context.Context) error {
		_, err := citizens[1].byName.Count(ctx, f.client, citizenNames[0])
		return err
	})
}

func (f *fleet) joinAndLeave() bool {
	name := fmt.Sprint("guest", time.Since(f.found.began).Milliseconds())
	guest := f.newProcess(name, name)
	guest.schema = f.members[0].schema
	defer f.kill(guest)
	return f.start(guest) &&
		f.until("join the ring", func(ctx context.Context) error { return guest.node.JoinRing(ctx) }) &&
		f.until("leave", func(ctx context.Context) error { return guest.node.Leave(ctx) })
}

// partition cuts a member off from the other members for a while.
func (f *fleet) partition(p *process) bool {
	for _, broken := range []bool{true, false} {
		for _, o := range f.members {
			f.net.Cut(p.at, o.at, broken)
			f.net.Cut(o.at, p.at, broken)
		}
		time.Sleep(2 * stepPause)
	}
	return true
}

// swapAddresses lets a member and the other cluster's member exchange their hosts. With wiped, the
// member loses its disk. Otherwise all members are dead meanwhile, so that only the other cluster answers
// the first one that starts.
func (f *fleet) swapAddresses(p *process, wiped bool) bool {
	// The other cluster has the longer history, so its answers do not look outdated.
	other, revision := coordinator.Of(f.other.node), coordinator.Of(p.node).Placement().Revision
	revision = min(revision, 100) // a recovery skips a million
	for limits := other.Placement().Limits; other.Placement().Revision < revision+5; {
		limits.Rate += 1 << 20
		if !f.until("set limits", func(ctx context.Context) error { return other.SetLimits(ctx, limits) }) {
			return false
		}
	}
	dead := f.members
	if wiped {
		dead = []*process{p}
	}
	f.kill(f.other)
	f.kill(dead...)
	if wiped {
		f.wipe(p)
	}
	p.at, f.other.at = f.other.at, p.at
	if !f.start(f.other) || !f.awaitReady(f.other) {
		return false
	}
	time.Sleep(stepPause) // for the entries that its own start causes
	other = coordinator.Of(f.other.node)
	before := other.Status().LastIndex
	if !f.start(dead...) || !f.awaitReady(f.members...) {
		return false
	}
	if now := other.Status().LastIndex; now != before {
		f.found.add("foreign", "the Raft log of the other cluster has grown from %d to %d entries", before, now)
	}
	want := func(c admin.Conflict) bool {
		return c.ClusterID == other.ClusterID() && c.Address == chainmailtest.Address(f.other.at)
	}
	if !slices.ContainsFunc(f.members, func(m *process) bool { return slices.ContainsFunc(m.node.Admin().Conflicts(), want) }) {
		f.found.add("foreign", "no member reports the other cluster at the former address of %s", p.id)
	}
	return true
}

// checkIdentities checks that each cluster lists exactly its own processes.
func (f *fleet) checkIdentities() bool {
	for _, cluster := range [][]*process{f.members, {f.other}} {
		placement := coordinator.Of(cluster[0].node).Placement()
		for _, p := range cluster {
			if id := coordinator.Of(p.node).ClusterID(); (id == f.clusterID) == (p == f.other) {
				f.found.add("foreign", "%s at %s has joined the wrong cluster %s", p.id, p.at, id)
			}
			if m, _ := placement.Member(p.id); m.Incarnation != p.incarnation {
				f.found.add("foreign", "%s at %s has incarnation %x, but its cluster lists %x", p.id, p.at, p.incarnation, m.Incarnation)
			}
		}
	}
	return true
}

// wipe deletes the data directory of a dead process.
func (f *fleet) wipe(p *process) {
	if err := os.RemoveAll(p.disk); err != nil {
		f.found.add("operator", "wipe %s: %v", p.id, err)
	}
	p.incarnation = 0
}

// zeroEndOfWAL zeroes the second half of each WAL file in the directory of a store, and at least its
// last block.
func zeroEndOfWAL(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "*.log"))
	for _, file := range files {
		wal, reading := os.ReadFile(file)
		clear(wal[max(min(len(wal)/2, len(wal)-4096), 0):])
		err = errors.Join(err, reading, os.WriteFile(file, wal, 0o600))
	}
	return err
}

// loseWALBlocks zeroes the end of a member's WAL. The member must refuse
// to start with it. Then it gets a new store.
func (f *fleet) loseWALBlocks(p *process) bool {
	f.end(p, f.script.Seed%2 == 0)
	dir := filepath.Join(p.disk, "copies")
	err := zeroEndOfWAL(dir)
	if err == nil {
		err = f.tryStart(p)
	}
	if !errors.Is(err, store.ErrDamaged) {
		f.found.add("wal", "%s has lost synced writes: got %v at its start, want ErrDamaged", p.id, err)
		return false
	}
	if err := errors.Join(os.RemoveAll(dir+".damaged"), os.Rename(dir, dir+".damaged")); err != nil {
		f.found.add("operator", "move the store of %s away: %v", p.id, err)
	}
	p.incarnation = 0
	return f.start(p)
}

// declareLost loses two members with their disks, while a third one has missed their newest writes.
// If that leaves no majority of voters, the Raft cluster is recovered.
func (f *fleet) declareLost(stale *process, lost ...*process) bool {
	f.kill(stale)
	time.Sleep(2 * stepPause)
	f.kill(lost...)
	var ids []string
	for _, p := range lost {
		f.wipe(p)
		ids = append(ids, p.id)
	}
	if !f.start(stale) {
		return false
	}
	c := coordinator.Of(stale.node)
	recovered := f.until("recover", func(ctx context.Context) error {
		if c.Led() {
			return nil
		}
		plan, err := c.PlanRecovery(ctx)
		if err == nil {
			_, err = c.Recover(ctx, admin.RecoveryRequest{Plan: plan.ID})
		}
		return err
	})
	return recovered && f.until("declare a loss", func(ctx context.Context) error {
		_, err := stale.node.Admin().DeclareLost(ctx, admin.LossRequest{Members: ids, Why: fmt.Sprint(time.Now().Unix())})
		return err
	}) && f.start(lost...) && f.awaitReady(f.members...)
}

const (
	// clockCorrection is by how much the step CorrectClock sets a clock back.
	clockCorrection = 10 * time.Minute
	// dueTimeout is how late a reminder or a delayed message may be.
	dueTimeout = healTimeout
)
