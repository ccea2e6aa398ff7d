package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	// rolloutSeeds is the inverse of the share of the seeds whose steps are all rollouts.
	rolloutSeeds = 5
	// The numbers up to idleNumbers belong to keys that are written once, so that only a backfill brings
	// them into a new index. The sign-ups compete for all uniqueNumbers.
	idleNumbers   = 6
	uniqueNumbers = 10
	signUpCallers = 3
)

// drawRollouts makes s a script of rolling updates on 3 to 6 members. Half of these have no other fault,
// so that no call may fail at any time.
func (s *Script) drawRollouts(r *rand.Rand) {
	s.Founders = pick(r, 3, 5) // the number of the first voters is odd
	if r.IntN(2) == 0 {
		s.Steps = []Step{{Kind: Join}}
	}
	s.Late = 0
	s.Type = TypeOptions{}
	s.Timers = false
	s.Big = 0
	s.Length = 0
	s.Visitors = 0
	s.Events = nil
	if r.IntN(2) == 0 {
		s.drawEvents(r)
	}
	s.prepareMaintenance()
	s.HasZones = r.IntN(3) == 0
	for range 2 + r.IntN(2) {
		s.Steps = append(s.Steps, s.drawStep(r, pick(r, RollingUpdate, RollingUpdate, RollingUpdate, RollOut)))
	}
	s.drawWorkers(r)
	s.Workers = 2
	s.Rest = stepPause
}

// rollingUpdate is the workload and the model of a step that replaces the members' release.
type rollingUpdate struct {
	f        *featureRun
	from, to release
	programs map[release]userProgram
	holders  sync.Map // by number: a key that certainly has it
	releases sync.Map // by *chainmail.Node; it lacks those that were started for other reasons
}

func (f *featureRun) newRollingUpdate(from, to release) *rollingUpdate {
	f.log.Info("rolling update", "from", fmt.Sprintf("%+v", from), "to", fmt.Sprintf("%+v", to))
	return &rollingUpdate{f: f, from: from, to: to, programs: map[release]userProgram{from: from.program(), to: to.program()}}
}

// runRollingUpdate draws another release, and starts it on one member of the ring after the other. It
// stalls once, and may then roll back. Callers with either release must not notice.
func (f *featureRun) runRollingUpdate(ring []int) bool {
	from := f.snapshot(ring[0]).program.release
	to := release{schema: from.schema + f.rnd.IntN(3), extraIndex: pick(f.rnd, noIndex, plainIndex, uniqueIndex),
		hasNote: f.rnd.IntN(2) == 0, offset: from.offset, shiftedAt: from.shiftedAt}
	isRebuild := f.rnd.IntN(rebuildShare) == 0
	if isRebuild {
		to = to.withOtherValues(f.rnd)
	}
	u := f.newRollingUpdate(from, to)
	if isRebuild {
		return u.runRebuild(ring)
	}
	for number := 1; number <= idleNumbers; number++ {
		key := fmt.Sprint("idle", number)
		u.holders.Store(number, key)
		if !f.until("claim a number", func(ctx context.Context) error { return u.programs[from].set(ctx, f.client, key, number) }) {
			return false
		}
	}
	load := newTasks()
	defer load.stop()
	for i := range signUpCallers {
		w := &worker{f: f, rnd: rand.New(rand.NewPCG(f.rnd.Uint64(), uint64(i)))}
		load.start(func(ctx context.Context) { u.signUp(ctx, w) })
	}
	return u.deploy(ring) && u.awaitIndexes()
}

// awaitIndexes waits until the indexes of the release that is left are ready. The next step may count on them.
func (u *rollingUpdate) awaitIndexes() bool {
	return u.f.until("build the indexes", func(ctx context.Context) error {
		for _, x := range u.f.node(0).Admin().Indexes(ctx) {
			if x.Type == userType && x.Unindexed+x.Failed+len(x.MissingOn)+len(x.Silent) > 0 {
				return fmt.Errorf("%+v", x)
			}
		}
		return nil
	})
}

func (u *rollingUpdate) deploy(ring []int) bool {
	f := u.f
	install := func(r release, members ...int) bool {
		for _, i := range members {
			if !f.restart(i, func(m *member) { m.program.release = r }) {
				return false
			}
			if n := f.snapshot(i).node; n != nil {
				u.releases.Store(n, r)
			}
		}
		return true
	}
	upgraded := ring[:1+f.rnd.IntN(len(ring)-1)]
	if !install(u.to, upgraded...) {
		return false
	}
	time.Sleep(pick(f.rnd, stepPause, 10*stepPause))
	isFinal := f.placement().Schemas[userType] > u.from.schema
	if isFinal && len(upgraded) == 1 {
		f.found.add("schema", "a single canary has made the rollout of %+v final", u.to)
	}
	switch f.rnd.IntN(3) {
	case 0:
		if !isFinal {
			return install(u.from, upgraded...)
		}
	case 1: // a member restarts for another reason, with the program that it has
		if !f.restart(pick(f.rnd, ring...), func(*member) {}) {
			return false
		}
	}
	return install(u.to, ring[len(upgraded):]...) && f.restartOthers(ring, func(m *member) { m.program.release = u.to })
}

// signUp lets new keys take a number, look it up, and give it up again, until ctx ends. No key asks for
// a number while it has one, so no two wait for each other.
func (u *rollingUpdate) signUp(ctx context.Context, w *worker) {
	for syncx.Sleep(ctx, time.Duration(50+w.rnd.IntN(300))*time.Millisecond) {
		idle := 1 + w.rnd.IntN(idleNumbers)
		u.checkQuery(w, idle, fmt.Sprint("idle", idle))

		w.key = fmt.Sprint("user", w.rnd.Uint64())
		number := 1 + w.rnd.IntN(uniqueNumbers)
		err := u.call(w, "sign up", func(ctx context.Context, a actor.Asker, r release) error {
			return u.programs[r].set(ctx, a, w.key, number)
		})
		if errors.Is(err, rpc.ErrDuplicate) {
			continue
		}
		if err == nil {
			if other, isTaken := u.holders.LoadOrStore(number, w.key); isTaken {
				u.f.found.add("unique", "%s was given the number %d, which %s has", w.key, number, other)
			}
			u.checkQuery(w, number, w.key)
			u.awaitReminder(w, number)
			u.holders.CompareAndDelete(number, w.key)
		}
		u.f.until("give a number up", func(ctx context.Context) error { return u.programs[u.from].set(ctx, u.f.client, w.key, 0) })
	}
}

// call makes a call with either release. It may fail only during a fault, or for a duplicate.
func (u *rollingUpdate) call(w *worker, what string, f func(context.Context, actor.Asker, release) error) error {
	n := u.f.node(w.rnd.Int())
	if n == nil {
		return rpc.ErrClosed
	}
	err := w.call(n, what, func(ctx context.Context, a actor.Asker) error { return f(ctx, a, pick(w.rnd, u.from, u.to)) })
	if errors.Is(err, rpc.ErrFailed) || errors.Is(err, rpc.ErrRejected) || errors.Is(err, errWrongState) {
		u.f.found.add("rollout", "%s %s, between %+v and %+v: %v", what, w.key, u.from, u.to, err)
	}
	return err
}

// checkQuery checks that an index that both releases have finds exactly the key that has a number.
func (u *rollingUpdate) checkQuery(w *worker, number int, holder string) {
	index := mainIndexName
	if u.from.extraIndex != noIndex && u.to.extraIndex != noIndex {
		index = pick(w.rnd, mainIndexName, extraIndexName)
	}
	var keys []string
	err := u.call(w, "query "+index, func(ctx context.Context, a actor.Asker, r release) (err error) {
		var opts []actor.FindOption
		if !r.canRead(u.to) {
			opts = append(opts, actor.KeysOnly())
		}
		keys, err = u.programs[r].find[index](ctx, a, number, opts...)
		return err
	})
	if err == nil && !slices.Equal(keys, []string{holder}) && !u.f.lostSince(phase{}) {
		u.f.found.add("index", "%s has the number %d, and the index %s finds %v", holder, number, index, keys)
	}
}

// awaitReminder checks that the reminder of a sign-up runs with its number, whichever release has stored it.
func (u *rollingUpdate) awaitReminder(w *worker, number int) {
	if u.f.script.hasStep(CorrectClock) { // an owner whose clock was set back runs it much later
		return
	}
	u.f.until("wait for the reminder of "+w.key, func(ctx context.Context) error {
		echo, err := u.programs[u.from].echo.Ask(ctx, u.f.client, w.key, actor.None{})
		if err == nil && echo != number {
			return fmt.Errorf("it has stored %d, want %d", echo, number)
		}
		return err
	})
}
