package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/internal/syncx"
)

// spareWitnesses is the number of idle keys of which one is hidden. Each member very likely owns one.
const spareWitnesses = 16

// hidingMoment is when the step ReplaceProgram hides a key.
type hidingMoment int

const (
	duringFirstChange  hidingMoment = iota // an old owner writes what the canary has copied
	betweenChanges                         // the canary writes entries that the old members would not
	duringSecondChange                     // an old owner writes what all new members have copied
)

// drawReplacedProgram adds ReplaceProgram as the last step of some scripts whose members may restart.
func (s *Script) drawReplacedProgram() {
	r := rand.New(rand.NewPCG(s.Seed, 73)) // separate, so that the rest of the script stays
	if (s.hasStep(RollingUpdate) || s.hasStep(maintenanceFaults...)) && !s.hasPinnedKeys() && r.IntN(2) == 0 {
		s.Steps = append(s.Steps, Step{Kind: ReplaceProgram, Who: r.IntN(s.Founders)})
	}
}

// replaceProgram replaces a member by a canary whose indexes omit hidden keys. Then it rolls the canary back, or
// replaces all others in one change. No sample and no stored state shows the difference, until one key is hidden.
func (f *featureRun) replaceProgram(ring []int) bool {
	f.wg.Wait() // an event might start a member that has been replaced
	from := f.snapshot(ring[0]).program.release
	to := from
	to.omitsHidden = true
	u := f.newRollingUpdate(from, to)
	if !f.settle() || !u.addWitnesses(ring, witnessKeys+spareWitnesses) {
		return false
	}
	defer u.startChallenges().stop()
	incumbents := newTasks()
	defer incumbents.stop()
	w := &worker{f: f, key: "the old program", rnd: rand.New(rand.NewPCG(f.rnd.Uint64(), 0))}
	incumbents.start(func(ctx context.Context) { u.useOldProgram(ctx, w, ring[1:]) })

	moment, hidden := pick(f.rnd, duringFirstChange, betweenChanges, duringSecondChange), 0
	hideAt := func(now hidingMoment, owners []int) {
		if now == moment {
			hidden = u.hideKeyOf(owners)
		}
	}
	canary := u.beginReplacement(ring[:1])
	hideAt(duringFirstChange, ring)
	if !u.endReplacement(ring[:1]) {
		return false
	}
	hideAt(betweenChanges, canary)
	time.Sleep(stepPause)
	incumbents.stop()

	if moment != duringSecondChange && f.rnd.IntN(2) == 0 {
		return f.restart(canary[0], func(m *member) { m.program.release = from }) && u.awaitHidden(from, hidden)
	}
	u.beginReplacement(ring[1:])
	hideAt(duringSecondChange, ring)
	return u.endReplacement(ring[1:]) && u.awaitHidden(to, hidden)
}

// beginReplacement submits a change that replaces members by new ones with the new release, and returns those. It
// waits until they have copied their keys.
func (u *rollingUpdate) beginReplacement(leavers []int) (heirs []int) {
	f := injector{u.f.world}
	for _, i := range leavers {
		heir := f.add(false)
		for f.script.zoneOf(heir) != f.script.zoneOf(i) {
			heir = f.add(false)
		}
		heirs = append(heirs, heir)
		p := program{schema: f.snapshot(i).program.schema, release: u.to}
		f.update(heir, func(m *member) { m.program = p })
		f.recall(heir)
		u.releases.Store(f.snapshot(heir).node, u.to)
		f.setWanted(i, false)
		f.update(i, func(m *member) { m.stopping = true })
	}
	for _, l := range f.linksOf(heirs) { // otherwise a stage would take no time
		f.delay(l.from, l.to, 2*time.Millisecond)
		defer f.delay(l.from, l.to, 0)
	}
	f.submitWanted()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if p := f.placement(); p.Running == nil || p.Stage == membership.StageSwitch {
			break
		}
	}
	return heirs
}

// endReplacement waits until the processes of the replaced members have ended.
func (u *rollingUpdate) endReplacement(leavers []int) bool {
	f := u.f
	for _, i := range leavers {
		select {
		case <-f.snapshot(i).node.Done():
			f.kill(i)
		case <-time.After(healTimeout):
			f.found.add("replace", "m%d has not been replaced by a member with %+v: %s", i, u.to, f.placement())
			return false
		}
	}
	return f.settle()
}

// hideKeyOf hides a spare idle key, if possible of one of the owners, and returns its argument for witness.
func (u *rollingUpdate) hideKeyOf(owners []int) (i int) {
	f := u.f
	for i = witnessKeys + spareWitnesses - 1; i > witnessKeys; i-- {
		key, _ := witness(i)
		at, _ := f.newest().Admin().Locate(userType, key)
		if at.Owner == at.Destination && slices.ContainsFunc(owners, func(j int) bool { return memberID(j) == at.Owner }) {
			break
		}
	}
	key, number := witness(i)
	f.log.Info("hide", "witness", i)
	f.until("hide a key", func(ctx context.Context) error { return u.programs[u.from].set(ctx, f.client, key, -number) })
	return i
}

// useOldProgram looks keys up and signs new ones up at the given members, until ctx ends. A canary is no fault, so
// worker.call reports each failure.
func (u *rollingUpdate) useOldProgram(ctx context.Context, w *worker, members []int) {
	for number := 100; syncx.Sleep(ctx, u.f.script.WorkerPause); number++ { // no other key has such a number
		n := u.f.snapshot(pick(w.rnd, members...)).node
		w.call(n, "look up with", func(ctx context.Context, a actor.Asker) error {
			return u.checkWitness(ctx, a, u.from, w.rnd.IntN(witnessKeys))
		})
		w.call(n, "sign up with", func(ctx context.Context, a actor.Asker) error {
			return u.programs[u.from].set(ctx, a, fmt.Sprint("user", number), number)
		})
	}
}

// awaitHidden waits until the indexes of the release that all members have are ready, and looks the hidden key up.
func (u *rollingUpdate) awaitHidden(last release, i int) bool {
	f := u.f
	return u.awaitWitnesses(last) && f.until("look the hidden key up", func(ctx context.Context) error {
		if !last.omitsHidden {
			return u.checkWitness(ctx, f.client, last, i)
		}
		_, number := witness(i)
		keys, err := u.programs[last].find[mainIndexName](ctx, f.client, number, actor.KeysOnly())
		if len(keys) > 0 {
			f.found.add("index", "all members omit hidden keys, and the index finds %v", keys)
		}
		return err
	})
}
