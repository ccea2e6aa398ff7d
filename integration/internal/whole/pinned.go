package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"chainmail/actor"
	"chainmail/internal/syncx"
)

// till is the state of a pinned key.
type till struct{ IsOpen bool }

var (
	tills    = actor.NewType("till", actor.Options[till]{Pinned: true})
	openTill = actor.Handle(tills, "open", func(_ context.Context, s *till, none actor.None) (actor.None, error) {
		s.IsOpen = true
		return none, nil
	})
	deleteTill = actor.Handle(tills, "delete", func(ctx context.Context, _ *till, none actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return none, nil
	})
	tillIsOpen = actor.Query(tills, "is-open", func(_ context.Context, s *till, _ actor.None) (bool, error) {
		return s.IsOpen, nil
	})
)

// drawPinnedKeys may add steps whose first victim gets its first pinned keys just before its
// removal begins, or during it. Nobody accepts their loss.
func (s *Script) drawPinnedKeys() {
	r := rand.New(rand.NewPCG(s.Seed, 70)) // separate, so that the rest of the script stays
	// A store in memory loses pinned keys, and the model of the limits does not know these calls.
	if !s.hasStep(lifecycleFaults...) || !s.Durable || s.Workers == 0 {
		return
	}
	for range r.IntN(3) {
		x := s.drawStep(r, pick(r, LongCrash, LongCrash, LongPartition, Shutdown))
		if r.IntN(3) == 0 {
			x.Kind = Rivals
		}
		x.Count = 1
		x.Latency = pick[time.Duration](r, 2, 5, 20) * time.Millisecond
		x.PinsAt = new(time.Duration(r.IntN(600)-400) * time.Millisecond)
		s.Steps = append(s.Steps, x)
	}
}

// hasPinnedKeys reports whether the members need the pinned type. With it, a snapshot needs all of them.
func (s *Script) hasPinnedKeys() bool {
	return slices.ContainsFunc(s.Steps, func(x Step) bool { return x.PinsAt != nil })
}

// runWithPinnedKeys runs a step that drawPinnedKeys has added, and reports whether the cluster has healed.
func (w injector) runWithPinnedKeys(x Step, ring []int) bool {
	load := w.startPinnedLoad(x, ring[0])
	w.injectLifecycleFault(x, ring)
	load.tasks.stop()
	if !w.settle() {
		return false
	}
	load.finish()
	return true
}

// pinnedLoad writes keys that are pinned to one member.
type pinnedLoad struct {
	*world
	tasks        *tasks
	member       int
	acknowledged []bool // by key
}

// maxTills is the number of keys that a pinnedLoad writes.
const maxTills = 4

// startPinnedLoad starts to write keys that are pinned to member i, at x.PinsAt. It returns when the
// fault of x has to begin.
func (w *world) startPinnedLoad(x Step, i int) *pinnedLoad {
	l := &pinnedLoad{world: w, tasks: newTasks(), member: i}
	l.tasks.start(func(ctx context.Context) {
		for pause := *x.PinsAt; len(l.acknowledged) < maxTills && syncx.Sleep(ctx, pause); pause = 100 * time.Millisecond {
			// The member's own calls work also while it is cut off.
			_, err := openTill.Ask(context.Background(), w.snapshot(i).node, l.key(len(l.acknowledged)), actor.None{})
			l.acknowledged = append(l.acknowledged, err == nil)
		}
	})
	time.Sleep(-*x.PinsAt)
	return l
}

func (l *pinnedLoad) key(n int) string { return fmt.Sprint("t", n, "@", memberID(l.member)) }

// finish checks the keys after the cluster has healed, and deletes them. Nothing may then keep the
// member from leaving.
func (l *pinnedLoad) finish() {
	for n, isAcknowledged := range l.acknowledged {
		l.retry("read and delete a pinned key", healTimeout, func(ctx context.Context) error {
			node := l.newest()
			if isAcknowledged {
				isOpen, err := tillIsOpen.Ask(ctx, node, l.key(n), actor.None{})
				if err != nil {
					return err
				}
				if !isOpen {
					l.found.add("pinned", "the pinned key %s is lost, although nobody has accepted that", l.key(n))
				}
				isAcknowledged = false // the delete may have an unknown outcome
			}
			_, err := deleteTill.Ask(ctx, node, l.key(n), actor.None{})
			return err
		})
	}
	l.retry("wait until no pinned keys are recorded", healTimeout, func(context.Context) error {
		if pins := l.placement().Pins; len(pins) > 0 {
			return fmt.Errorf("the placement has %v", pins)
		}
		return nil
	})
}
