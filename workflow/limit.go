package workflow

import (
	"context"
	"errors"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/messages"
)

// Limit is a concurrency limit: an option of Step that lets only a number of attempts run at once in the
// whole cluster. It is an actor type with one key, so it belongs into chainmail.Config.Types. The attempts get
// their slots in the order of asking, and a run that waits for one needs no memory.
//
// The limit can be exceeded by attempts that were canceled or have timed out, until their functions return, and by
// those of a member that was cut off.
type Limit struct {
	typeRef
	name  string
	slots int
	check *host.Method
	usage *actor.Method[actor.None, Usage]
}

// Usage tells how many slots a concurrency Limit has, how many are used, and how many steps wait
// for one.
type Usage struct {
	Slots   int `json:"slots"`
	Used    int `json:"used"`
	Waiting int `json:"waiting"`
}

// semaphore is the actor state of a concurrency Limit: the steps that hold its slots, and those
// that wait for one. A canceled request stays queued. Its run releases the slot when it is
// granted.
type semaphore struct {
	Holders    actor.Map[string, sender] `page:"Holders"` // by the ID in the tag
	Waiters    actor.List[sender]        `page:"Waiters"`
	IsChecking bool                      `page:"IsChecking"`
}

const (
	acquireMethod = "@acquire"
	releaseMethod = "@release"
	// checkInterval is the interval at which a Limit repeats its grants; see turn.onGrant.
	checkInterval = time.Minute
	// minLimitFreeBytes are left in the state of a Limit for one more waiter, and for its reminder.
	minLimitFreeBytes = 6 << 10
)

// limitRetry sets the pause before a step asks a concurrency Limit for a slot again, after the
// Limit's queue was full.
var limitRetry = Retry{FirstPause: 10 * time.Second}

func limitKey(typ string) protocol.Key { return protocol.Key{Type: typ, Name: "all"} }

// NewLimit defines a concurrency limit that lets the given number of step attempts run at once.
// slots must be at least 1. The name is that of its actor type; see actor.NewType. A new program
// may change the number.
func NewLimit(name string, slots int) *Limit {
	typ := actor.NewType(name, actor.Options[semaphore]{})
	d := host.TypeOf(typ)
	d.IsLarge = true // a small limit for states must not keep compensations from their slots
	d.CheckDelete = func(any) error {
		return errors.New("it holds the slots of a workflow's limit; cancel or terminate the runs that have them")
	}
	if slots < 1 {
		d.Fail("the limit has %d slots; it needs at least 1", slots)
	}
	l := &Limit{typeRef: d.Ref(), name: name, slots: slots}
	define := func(method string, f func(*host.Turn, *semaphore) error) *host.Method {
		return d.DefineInternal(method, func(ctx context.Context, state any, _ []byte) error {
			if err := f(host.Current(ctx), state.(*semaphore)); err != nil {
				return err
			}
			// Each of these methods may have added a waiter or freed a slot.
			return l.grant(ctx, state.(*semaphore))
		})
	}
	define(acquireMethod, acquire)
	define(releaseMethod, func(t *host.Turn, s *semaphore) error {
		s.Holders.Delete(tagID(t.Received().Tag))
		return nil
	})
	l.check = define("@check", func(t *host.Turn, s *semaphore) error {
		for id, holder := range s.Holders.All() {
			if !t.Knows(holder.Type) { // the program has dropped its workflow, so it cannot release the slot
				s.Holders.Delete(id)
			} else if !t.OutboxIsFull() {
				// A run that was lost or restored answers the repeated grant with a release.
				postGrant(t, holder)
			}
		}
		return nil
	})
	l.usage = actor.Query(typ, "usage", func(_ context.Context, s *semaphore, _ actor.None) (Usage, error) {
		return Usage{Slots: slots, Used: s.Holders.Len(), Waiting: s.Waiters.Len()}, nil
	})
	return l
}

// Name returns the limit's name.
func (l *Limit) Name() string { return l.name }

// Usage returns how many slots are used and asked for. Its errors are those of actor.Method.Ask.
func (l *Limit) Usage(ctx context.Context, a actor.Asker) (Usage, error) {
	return l.usage.Ask(ctx, a, limitKey(l.name).Name, actor.None{})
}

func (l *Limit) apply(o *stepOptions) {
	if l == nil || o.limit != nil {
		o.mistake = "it takes at most one Limit, which must not be nil"
	}
	o.limit = l
}

// acquire queues a step's request for a slot of a concurrency Limit. If the Limit's state is full,
// it fails instead of waiting, because the releases of the same run would wait behind it.
func acquire(t *host.Turn, s *semaphore) error {
	if t.FreeBytes() < minLimitFreeBytes+64*s.Holders.Len() { // a holder takes more room than a waiter
		return protocol.Errorf(protocol.AppInvalid, "%d steps wait for the limit %s already", s.Waiters.Len(), t.Type().Name)
	}
	s.Waiters.Append(senderOf(t.Received()))
	return nil
}

// grant assigns the free slots to the steps that have waited longest. While any slot is used, it
// keeps a reminder that repeats the grants, which frees the slots of lost runs.
func (l *Limit) grant(ctx context.Context, s *semaphore) error {
	t := host.Current(ctx)
	for s.Holders.Len() < l.slots && s.Waiters.Len() > 0 {
		next, _ := s.Waiters.PopFront()
		if t.Knows(next.Type) {
			s.Holders.Set(tagID(next.Tag), next)
			postGrant(t, next)
		}
	}
	wasChecking := s.IsChecking
	s.IsChecking = s.Holders.Len() > 0
	switch {
	case s.IsChecking && !wasChecking:
		return l.check.SetReminder(ctx, "check", t.Now().Add(checkInterval), checkInterval, &actor.None{})
	case wasChecking && !s.IsChecking:
		host.StopReminder(ctx, "check")
	}
	return nil
}

func postGrant(t *host.Turn, to sender) {
	t.Post(messages.Message{To: to.key(), Method: grantMethod, Tag: to.Tag})
}

// requestSlot asks a Limit for a slot for a step, unless the step has asked already.
func (t *turn) requestSlot(name string, s step, l *Limit) *fault {
	if s.Tag != "" && s.Type == l.name {
		return nil
	}
	s.Type = l.name
	s.Tag = t.newTag(name)
	c := calls.Call{Request: protocol.Request{Key: limitKey(s.Type), Method: acquireMethod}}
	if err := host.Send(t.ctx, c, host.SendOptions{OnFailure: t.def.reply, Tag: s.Tag, IsExempt: true}); err != nil {
		return faultf("step %q: %v", name, err)
	}
	t.putStep(name, s)
	return nil
}

// onGrant records that a Limit has granted a slot to a step. A grant that no step waits for is
// released. A Limit repeats its grants, so this also frees the slots of runs that were lost or
// restored.
func (t *turn) onGrant([]byte) error {
	m := t.host.Received()
	switch name, s, ok := t.tagged(m.Tag); {
	case !ok:
		t.host.Post(messages.Message{To: m.Origin, Method: releaseMethod, Tag: m.Tag})
	case !s.HasSlot:
		s.HasSlot = true
		t.putStep(name, s)
		t.wake()
	}
	return nil
}

// releaseSlot frees the slot that a step holds, or cancels its request for one.
func (t *turn) releaseSlot(s *step) {
	if s.HasSlot {
		t.host.Post(messages.Message{To: limitKey(s.Type), Method: releaseMethod, Tag: s.Tag})
	}
	s.HasSlot = false
	s.Tag = ""
}

// releaseSlots calls releaseSlot for the steps that wait, except for those with the given names.
func (t *turn) releaseSlots(except map[string]bool) {
	for name, s := range t.openSteps {
		if s.Kind == KindStep && s.Status == Waiting && s.Tag != "" && !except[name] {
			t.releaseSlot(&s)
			t.putStep(name, s)
		}
	}
}
