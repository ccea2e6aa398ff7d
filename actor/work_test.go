package actor_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type steps struct{ N int }

// If Run fails, it runs again after a pause that grows. After it has returned nil, it does not run
// again. Until then the key is marked as active.
func TestBodyIsRunUntilItReturns(t *testing.T) {
	var mu sync.Mutex
	var began []time.Time
	runs := func() int {
		mu.Lock()
		defer mu.Unlock()
		return len(began)
	}
	typ := actor.NewType("work", actor.Options[steps]{Run: func(ctx context.Context, self *actor.Self[steps]) error {
		mu.Lock()
		began = append(began, time.Now())
		mu.Unlock()
		if actor.Node(ctx) == nil || self.Node() == nil {
			t.Error("a body has no node")
		}
		if err := self.Do(ctx, func(_ context.Context, s *steps) error { s.N++; return nil }); err != nil {
			return err
		}
		// the message at the end may start Run again
		fail := func(_ context.Context, s *steps) error { s.N += 100; return errOwn }
		if err := self.Do(ctx, fail); !errors.Is(err, errOwn) && runs() <= 5 {
			t.Errorf("what Do's function returned comes back as %v", err)
		}
		switch runs() {
		case 1, 3:
			return errOwn
		case 2, 4:
			panic("as asked")
		}
		return nil
	}})
	look := actor.Handle(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		must(look.Ask(ctx, c, "w", actor.None{}))
		if on, _ := marked(t, c, "work", "w"); !on {
			t.Error("a key with a body is not marked")
		}
		time.Sleep(time.Minute)
		if on, pages := marked(t, c, "work", "w"); on || len(pages) != 1 || runs() != 5 {
			t.Errorf("a key whose body has returned: marked %t, pages %q, run %d times", on, pages, runs())
		}
		if n := must(look.Ask(ctx, c, "w", actor.None{})); n != 5 {
			t.Errorf("%d steps, want 5", n)
		}
	})
	mu.Lock()
	defer mu.Unlock()
	for i, want := range []time.Duration{100 * time.Millisecond, 200 * time.Millisecond, 400 * time.Millisecond, 800 * time.Millisecond} {
		if d := began[i+1].Sub(began[i]); d != want {
			t.Errorf("pause %d is %s, want %s", i, d, want)
		}
	}
}

// Run runs only at the owner of its key. After a move or a crash it starts there without a message.
func TestBodyFollowsItsKey(t *testing.T) {
	var running, maximum atomic.Int32
	var where atomic.Value
	typ := actor.NewType("work", actor.Options[steps]{Idle: 10 * time.Minute,
		Run: func(ctx context.Context, self *actor.Self[steps]) error {
			if n := running.Add(1); n > maximum.Load() {
				maximum.Store(n)
			}
			defer running.Add(-1)
			for ctx.Err() == nil {
				self.Do(ctx, func(ctx context.Context, s *steps) error { s.N++; where.Store(actor.Current(ctx).Member()); return nil })
				select {
				case <-ctx.Done():
				case <-time.After(time.Second):
				}
			}
			return ctx.Err()
		}})
	start := actor.Handle(typ, "start", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		key := keyOwnedBy(c, "work", 0)
		must(start.Ask(within(t, time.Minute), c, key, actor.None{}))
		at := func(what string) {
			t.Helper()
			testenv.Eventually(t, "the body runs at the owner after "+what, func() bool {
				return running.Load() == 1 && where.Load() == fmt.Sprintf("m%d", c.Owner("work", key))
			})
			time.Sleep(5 * time.Second)
			if n := running.Load(); n != 1 {
				t.Errorf("after %s %d bodies run", what, n)
			}
		}
		at("its start")
		c.Remove(0)
		at("a move")
		c.Kill(c.Owner("work", key))
		c.Settle()
		at("a crash")
		if n := must(start.Ask(within(t, time.Minute), c, key, actor.None{})); n < 10 {
			t.Errorf("the state has %d steps", n)
		}
	})
	if n := running.Load(); n != 0 {
		t.Errorf("%d bodies are left", n)
	}
}

// An idle activation ends although its Run is running. The key is then no longer marked as active,
// so Run starts again only after a message.
func TestIdleEndsBodies(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	var running atomic.Int32
	typ := actor.NewType("work", actor.Options[steps]{Idle: time.Minute, Run: func(ctx context.Context, self *actor.Self[steps]) error {
		running.Add(1)
		defer running.Add(-1)
		<-ctx.Done()
		return nil
	}})
	add := actor.Handle(typ, "add", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, 10*time.Hour)
		for i := range 2 {
			must(add.Ask(ctx, c, "w", 1))
			time.Sleep(50 * time.Second)
			if on, _ := marked(t, c, "work", "w"); !on || running.Load() != 1 {
				t.Errorf("round %d: marked %t, %d bodies", i, on, running.Load())
			}
			time.Sleep(10 * time.Minute)
			if on, pages := marked(t, c, "work", "w"); on || running.Load() != 0 || len(pages) == 0 {
				t.Errorf("round %d, idle: marked %t, %d bodies, pages %q", i, on, running.Load(), pages)
			}
		}
		c.Kill(c.Owner("work", "w"))
		c.Settle()
		time.Sleep(time.Minute)
		if running.Load() != 0 {
			t.Error("a body that had ended in order is run again after a crash")
		}
		if n := must(add.Ask(ctx, c, "w", 1)); n != 3 {
			t.Errorf("the state is %d", n)
		}
	})
}

// Each repeated timer waits a fixed time after the answer to its last message. Timers end with
// their activation, and take effect only if the handler succeeds.
func TestTimers(t *testing.T) {
	j := &journal{}
	var t0 time.Time
	typ := actor.NewType("timed", actor.Options[steps]{Idle: time.Minute})
	tick := actor.Handle(typ, "tick", func(ctx context.Context, s *steps, took time.Duration) (int, error) {
		j.note("tick at %s", time.Since(t0))
		time.Sleep(took)
		return 0, nil
	})
	other := actor.NewType("other", actor.Options[steps]{})
	foreign := actor.Handle(other, "foreign", func(context.Context, *steps, int) (int, error) { return 0, nil })
	set := actor.Handle(typ, "set", func(ctx context.Context, s *steps, how string) (int, error) {
		if err := actor.After(ctx, "f", time.Second, foreign, 1); err == nil {
			t.Error("a timer for a method of another type is set")
		}
		switch how {
		case "every":
			return 0, actor.Every(ctx, "t", time.Second, tick, 3*time.Second)
		case "after":
			return 0, actor.After(ctx, "t", 5*time.Second, tick, 0)
		case "stop":
			actor.StopTimer(ctx, "t")
		case "delete":
			actor.Current(ctx).Delete()
		case "wrong":
			for _, err := range []error{
				actor.Every(ctx, "t", 0, tick, 0), actor.Every(ctx, "t", -1, tick, 0),
				actor.Remind(ctx, "t", time.Now(), -1, tick, 0),
				actor.Remind(ctx, "t", time.Time{}, 0, tick, 0), actor.Remind(ctx, "t", time.Now().AddDate(300, 0, 0), 0, tick, 0),
			} {
				if err == nil {
					t.Error("a time that cannot be meant is taken")
				}
			}
		case "fail":
			if err := actor.After(ctx, "other", time.Second, tick, 0); err != nil {
				t.Error(err)
			}
			actor.StopTimer(ctx, "t")
			return 0, errOwn
		}
		return 0, nil
	})
	if err := actor.After(t.Context(), "t", time.Second, tick, 0); err == nil {
		t.Error("a timer is set outside of a handler")
	}
	bubble(t, 2, []actor.Registered{typ, other}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, 10*time.Hour)
		key := keyOwnedBy(c, "timed", 0)
		do := func(how string) {
			t0 = time.Now()
			set.Ask(ctx, c, key, how)
		}
		do("every")
		time.Sleep(13500 * time.Millisecond)
		j.want(t, "every second after 3 s of work", "tick at 1s", "tick at 5s", "tick at 9s", "tick at 13s")
		time.Sleep(3 * time.Second)
		do("after")
		time.Sleep(30 * time.Second)
		j.want(t, "replaced", "tick at 5s")
		do("after")
		do("fail")
		time.Sleep(30 * time.Second)
		j.want(t, "a failed handler's timers", "tick at 5s")
		do("after")
		do("stop")
		time.Sleep(30 * time.Second)
		j.want(t, "stopped")
		do("wrong")
		time.Sleep(30 * time.Second)
		j.want(t, "wrong")
		do("every")
		do("delete")
		j.take()
		time.Sleep(30 * time.Second)
		j.want(t, "deleted")
		do("every")
		c.Remove(0)
		j.take()
		time.Sleep(time.Minute)
		j.want(t, "after a move")
	})
}

// A timer fires while a slow handler runs, and that handler or a message before the timer's ends it.
func TestEndedTimerRunsNoQueuedMessage(t *testing.T) {
	j := &journal{}
	typ := actor.NewType("timed", actor.Options[steps]{})
	tick := actor.Handle(typ, "tick", func(_ context.Context, s *steps, which string) (int, error) {
		j.note("%s", which)
		s.N++
		return 0, nil
	})
	set := actor.Handle(typ, "set", func(ctx context.Context, _ *steps, _ actor.None) (int, error) {
		return 0, actor.After(ctx, "t", time.Second, tick, "first")
	})
	slow := actor.Handle(typ, "slow", func(ctx context.Context, _ *steps, then string) (int, error) {
		time.Sleep(2 * time.Second)
		switch then {
		case "replace":
			return 0, actor.After(ctx, "t", time.Second, tick, "second")
		case "stop the timer":
			actor.StopTimer(ctx, "t")
		case "stop the activation":
			actor.Current(ctx).Stop()
		case "delete":
			actor.Current(ctx).Delete()
		}
		return 0, nil
	})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		for then, want := range map[string][]string{"nothing": {"first"}, "replace": {"second"},
			"stop the timer": nil, "stop the activation": nil, "delete": nil, "operator deletes": nil} {
			must(set.Ask(ctx, c, then, actor.None{}))
			if then == "operator deletes" {
				remove := calls.Call{Request: protocol.Request{Key: protocol.Key{Type: "timed", Name: then}, Method: protocol.DeleteMethod}}
				time.AfterFunc(time.Second/2, func() { must(calls.Of(c.Node(0)).Do(ctx, remove)) })
			}
			must(slow.Ask(ctx, c, then, then))
			time.Sleep(10 * time.Second)
			j.want(t, then, want...)
		}
	})
}

// A key moves while the message of its timer is queued. That message activates it on the new owner.
func TestEndedTimerResumesRun(t *testing.T) {
	const keys = 100 // so many that the sweep does not come first for all
	var running atomic.Int32
	typ := actor.NewType("worker", actor.Options[steps]{Run: func(ctx context.Context, _ *actor.Self[steps]) error {
		running.Add(1)
		defer running.Add(-1)
		<-ctx.Done()
		return ctx.Err()
	}})
	touch := actor.Handle(typ, "touch", func(context.Context, *steps, int) (int, error) { return 0, nil })
	slow := actor.Handle(typ, "slow", func(context.Context, *steps, int) (int, error) {
		time.Sleep(2 * time.Second)
		return 0, nil
	})
	set := actor.Handle(typ, "set", func(ctx context.Context, _ *steps, _ int) (int, error) {
		return 0, errors.Join(actor.After(ctx, "first", time.Second, slow, 0), actor.After(ctx, "queued", 2*time.Second, touch, 0))
	})
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for i := range keys {
			must(set.Ask(t.Context(), c, fmt.Sprint(i), 0))
		}
		time.Sleep(2100 * time.Millisecond)
		c.Add(1)
		if time.Sleep(10 * time.Second); running.Load() != keys {
			t.Errorf("got %d keys that run, want %d", running.Load(), keys)
		}
	})
}

// Each reminder takes effect once at each due time, whoever owns the key then. It is kept while the
// actor is not active.
func TestRemindersSurvive(t *testing.T) {
	testenv.SkipIfShort(t)
	typ := actor.NewType("reminded", actor.Options[steps]{Idle: time.Minute})
	ring := actor.Handle(typ, "ring", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return s.N, nil })
	set := actor.Handle(typ, "set", func(ctx context.Context, s *steps, d [2]time.Duration) (int, error) {
		return 0, actor.Remind(ctx, "r", time.Now().Add(d[0]), d[1], ring, 1)
	})
	stop := actor.Handle(typ, "stop", func(ctx context.Context, s *steps, _ actor.None) (int, error) {
		actor.StopReminder(ctx, "r")
		return 0, nil
	})
	look := actor.Query(typ, "look", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, 100*time.Hour)
		want := map[string]int{}
		for i, at := range []time.Duration{0, 200 * time.Millisecond, 900 * time.Millisecond, 3 * time.Second, 4 * time.Minute} {
			key := fmt.Sprint("once", i)
			must(set.Ask(ctx, c, key, [2]time.Duration{at, 0}))
			want[key] = 1
		}
		must(set.Ask(ctx, c, "often", [2]time.Duration{time.Second, time.Minute}))
		must(set.Ask(ctx, c, "hardly ever", [2]time.Duration{time.Second, 1<<63 - 1}))
		for i := range 3 { // restart every member once
			time.Sleep(3 * time.Minute)
			c.Kill(i)
			c.Settle()
			c.Restart(i)
			c.Settle()
		}
		for key, n := range want {
			if got := must(look.Ask(ctx, c, key, actor.None{})); got != n {
				t.Errorf("%s was rung %d times, want %d", key, got, n)
			}
			if on, _ := marked(t, c, "reminded", key); on {
				t.Errorf("%s has no reminder left and is marked", key)
			}
		}
		if n := must(look.Ask(ctx, c, "often", actor.None{})); n < 9 || n > 10 { // 10 are possible, because the restarts take time, too
			t.Errorf("within 9 minutes it was rung %d times, every minute", n)
		}
		// the next time is beyond the last time that a reminder can have
		if n := must(look.Ask(ctx, c, "hardly ever", actor.None{})); n != 1 {
			t.Errorf("a reminder for every 292 years rang %d times", n)
		}
		must(stop.Ask(ctx, c, "often", actor.None{}))
		n := must(look.Ask(ctx, c, "often", actor.None{}))
		time.Sleep(3 * time.Minute)
		if got := must(look.Ask(ctx, c, "often", actor.None{})); got != n {
			t.Errorf("a reminder that was stopped rang %d times", got-n)
		}
		if on, pages := marked(t, c, "reminded", "often"); on || pages["@remind/r"] != nil {
			t.Errorf("marked %t, pages %q", on, pages)
		}
	})
}

// A call that would close a cycle of waiting actors is refused immediately, on whatever members
// they are.
func TestAskCycleIsRefused(t *testing.T) {
	typ := actor.NewType("chain", actor.Options[steps]{})
	var pass *actor.Method[[]string, int]
	pass = actor.Handle(typ, "pass", func(ctx context.Context, s *steps, to []string) (int, error) {
		if len(to) == 0 {
			return 1, nil
		}
		n, err := pass.Ask(ctx, actor.Node(ctx), to[0], to[1:])
		return n + 1, err
	})
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		a, b, x := keyOwnedBy(c, "chain", 0), keyOwnedBy(c, "chain", 1), keyOwnedBy(c, "chain", 2)
		if n, err := pass.Ask(within(t, time.Minute), c, a, []string{b, x}); err != nil || n != 3 {
			t.Errorf("three in a row: %d, %v", n, err)
		}
		for _, to := range [][]string{{a}, {b, a}, {b, b}, {b, x, a}} {
			began := time.Now()
			_, err := pass.Ask(within(t, time.Minute), c, a, to)
			if !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), "ask cycle") || time.Since(began) > time.Second {
				t.Errorf("%s and %v: after %s %v", a, to, time.Since(began), err)
			}
		}
		long := make([]string, 40)
		for i := range long {
			long[i] = fmt.Sprint("long", i)
		}
		if _, err := pass.Ask(within(t, time.Minute), c, a, long); !errors.Is(err, rpc.ErrRejected) ||
			!strings.Contains(err.Error(), "wait for each other") {
			t.Errorf("40 in a row: %v", err)
		}
	})
}

// A handler's context ends at its caller's deadline, when another member has taken over the key,
// and when its member stops.
func TestHandlersContextEnds(t *testing.T) {
	j := &journal{}
	typ := actor.NewType("waits", actor.Options[steps]{})
	wait := actor.Handle(typ, "wait", func(ctx context.Context, s *steps, _ actor.None) (int, error) {
		if actor.Current(ctx).Member() != "m0" {
			return 7, nil
		}
		began := time.Now()
		s.N++
		<-ctx.Done()
		j.note("%v after %s", ctx.Err(), time.Since(began).Round(time.Second))
		return s.N, nil
	})
	where := actor.Query(typ, "where", func(ctx context.Context, _ *steps, _ actor.None) (string, error) {
		return actor.Current(ctx).Member(), nil
	})
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		// A restarted member owns its keys again only after the others have noticed it.
		home := func() string {
			key := keyOwnedBy(c, "waits", 0)
			testenv.Eventually(t, "the first member has its keys", func() bool {
				return must(where.Ask(t.Context(), c.Node(1), key, actor.None{})) == "m0"
			})
			return key
		}
		key := home()
		wait.Ask(within(t, 3*time.Second), c.Node(1), key, actor.None{})
		var told []string
		testenv.Eventually(t, "the handler is told", func() bool { told = j.take(); return len(told) > 0 })
		if want := "context deadline exceeded after 3s"; !slices.Equal(told, []string{want}) {
			t.Errorf("the caller's time: %q, want %q", told, want)
		}
		answer := make(chan error)
		go func() {
			n, err := wait.Ask(within(t, time.Hour), c.Node(1), key, actor.None{})
			if err == nil && n != 7 {
				err = fmt.Errorf("answered %d", n)
			}
			answer <- err
		}()
		time.Sleep(time.Second)
		c.Pause(0)
		c.Settle()
		if err := <-answer; err != nil && !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("a message whose owner went silent: %v", err)
		}
		c.Resume(0)
		testenv.Eventually(t, "the old owner's handler is told", func() bool { return len(j.take()) > 0 })
		c.Settle()
		key = home()
		go func() {
			_, err := wait.Ask(within(t, time.Hour), c.Node(1), key, actor.None{})
			answer <- err
		}()
		time.Sleep(time.Second)
		ctx, done := context.WithTimeout(t.Context(), 10*time.Second)
		err := c.Node(0).Leave(ctx)
		done()
		t.Logf("leave: %v", err)
		c.Kill(0)
		testenv.Eventually(t, "the handler of a member that stops is told", func() bool { return len(j.take()) > 0 })
		if err := <-answer; err != nil && !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("a message whose owner stopped: %v", err)
		}
	})
}

// If Leave does not finish in time, it cancels the contexts of all handlers and bodies on
// its member. The member stays, and continues if it can. Run starts again, on this member or on the
// key's new owner.
func TestLeaveInterrupts(t *testing.T) {
	j := &journal{}
	var bodies atomic.Int32
	ended := func(ctx context.Context, what string) {
		<-ctx.Done()
		j.note("%s: %v", what, ctx.Err())
	}
	typ := actor.NewType("waits", actor.Options[steps]{Run: func(ctx context.Context, self *actor.Self[steps]) error {
		bodies.Add(1)
		defer bodies.Add(-1)
		ended(ctx, "body")
		return nil
	}})
	wait := actor.Handle(typ, "wait", func(ctx context.Context, s *steps, until bool) (int, error) {
		s.N++
		if until {
			ended(ctx, "handler")
		}
		return s.N, ctx.Err()
	})
	bubble(t, 4, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		key := keyOwnedBy(c, "waits", 0)
		must(wait.Ask(within(t, time.Hour), c.Node(0), key, false))
		c.Pause(3) // it cannot receive copies, so the change does not advance
		answers := make(chan error)
		go func() {
			_, err := wait.Ask(within(t, 2*time.Minute), c.Node(0), key, true)
			answers <- err
		}()
		time.Sleep(time.Second)
		if n := bodies.Load(); n != 1 {
			t.Errorf("%d bodies run", n)
		}
		j.want(t, "before the leave")
		ctx, done := context.WithTimeout(t.Context(), 20*time.Second)
		err := c.Node(0).Leave(ctx, chainmail.Accept(admin.WarnDown))
		done()
		if err == nil || !strings.Contains(err.Error(), protocol.Key{Type: "waits", Name: key}.Hashed()+" (runs wait)") {
			t.Errorf("a leave while a handler waits gives %v", err)
		}
		if c.Owner("waits", key) != 0 {
			t.Error("the keys moved: what follows shows nothing")
		}
		synctest.Wait()
		got := j.take()
		slices.Sort(got)
		if want := []string{"body: context canceled", "handler: context canceled"}; !slices.Equal(got, want) {
			t.Errorf("after the leave: %q, want %q", got, want)
		}
		if err := <-answers; err != nil && !errors.Is(err, rpc.ErrFailed) {
			t.Errorf("a message that was interrupted gives %v", err)
		}
		if n := must(wait.Ask(within(t, time.Minute), c.Node(0), key, false)); n != 2 { // the interrupted message was undone
			t.Errorf("the next message gives %d", n)
		}
		time.Sleep(time.Minute)
		if n := bodies.Load(); n != 1 {
			t.Errorf("after a pause %d bodies run", n)
		}
		j.want(t, "after a pause")
		c.Resume(3)
		testenv.Eventually(t, "the change goes on", func() bool {
			select {
			case <-c.Node(0).Done():
				return c.Owner("waits", key) != 0
			default:
				return false
			}
		})
		testenv.Eventually(t, "the body runs at the new owner", func() bool { return bodies.Load() == 1 })
		c.Kill(0)
	})
}

// After Do has returned, its function no longer runs, even if ctx ended first. So the function may
// use variables of the caller.
func TestDoWaitsForItsFunction(t *testing.T) {
	var late atomic.Int32
	typ := actor.NewType("work", actor.Options[steps]{Run: func(ctx context.Context, self *actor.Self[steps]) error {
		for _, d := range []time.Duration{0, 50 * time.Millisecond, time.Second} {
			short, done := context.WithTimeout(ctx, 500*time.Millisecond)
			runs := 0 // the race detector also checks this variable
			if d == 0 {
				done()
			}
			self.Do(short, func(context.Context, *steps) error {
				runs++
				time.Sleep(d)
				runs++
				return nil
			})
			done()
			was := runs
			time.Sleep(2 * time.Second)
			if runs != was || runs == 1 {
				late.Add(1)
			}
		}
		return nil
	}})
	start := actor.Query(typ, "start", func(_ context.Context, s *steps, _ actor.None) (int, error) { return s.N, nil })
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(start.Ask(within(t, time.Minute), c, "w", actor.None{}))
		time.Sleep(time.Minute)
		if n := late.Load(); n != 0 {
			t.Errorf("%d functions ran on when Do had returned", n)
		}
	})
}

func TestBodyTimersReminders(t *testing.T) {
	type worker struct {
		Steps, Ticks, Reminded, Once int
	}
	var mu sync.Mutex
	starts := 0
	typ := actor.NewType("worker", actor.Options[worker]{Run: func(ctx context.Context, self *actor.Self[worker]) error {
		mu.Lock()
		starts++
		first := starts == 1
		mu.Unlock()
		for range 3 {
			if err := self.Do(ctx, func(_ context.Context, w *worker) error { w.Steps++; return nil }); err != nil {
				return err
			}
		}
		if first {
			panic("once")
		}
		<-ctx.Done() // returning would end the activation and its timer, and the next message would call Run again
		return nil
	}})
	tick := actor.Handle(typ, "tick", func(_ context.Context, w *worker, _ actor.None) (int, error) { w.Ticks++; return w.Ticks, nil })
	ring := actor.Handle(typ, "ring", func(_ context.Context, w *worker, n int) (int, error) { w.Reminded += n; return w.Reminded, nil })
	start := actor.Handle(typ, "start", func(ctx context.Context, w *worker, _ actor.None) (int, error) {
		if err := actor.Every(ctx, "t", time.Millisecond, tick, actor.None{}); err != nil {
			return 0, err
		}
		if err := actor.Remind(ctx, "r", time.Now(), 0, ring, 7); err != nil {
			return 0, err
		}
		return 0, actor.Remind(ctx, "later", time.Now().Add(time.Hour), 0, ring, 100)
	})
	stop := actor.Handle(typ, "stop", func(ctx context.Context, w *worker, _ actor.None) (int, error) {
		actor.StopReminder(ctx, "later")
		return 0, nil
	})
	look := actor.Query(typ, "look", func(_ context.Context, w *worker, _ actor.None) (worker, error) { return *w, nil })
	ctx, n := devNode(t, typ)
	if _, err := start.Ask(ctx, n, "w", actor.None{}); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the body has run twice, a timer often, a reminder once", func() bool {
		w, err := look.Ask(ctx, n, "w", actor.None{})
		return err == nil && w.Steps == 6 && w.Ticks > 3 && w.Reminded == 7
	})
	if _, err := stop.Ask(ctx, n, "w", actor.None{}); err != nil {
		t.Fatal(err)
	}
}
