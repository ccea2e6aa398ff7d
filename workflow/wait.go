package workflow

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Sleep is a step that waits for d, counted from when the run first gets here.
func Sleep(ctx Context, name string, d time.Duration) {
	ctx.x.enter()
	defer ctx.x.leave()
	ctx.x.await(&request{name: name, step: step{Kind: KindSleep}, delay: cmp.Or(d, -1)})
}

// Await is a step that takes the oldest signal of a Signal or an Update, and returns its value. It
// fails with ErrTimeout if none has come after timeout. A timeout of 0 means none; with a negative
// one, Await takes only a signal that has come already.
//
// If the function returns right after a timeout, and the signal comes before that is committed, the
// function is replayed and gets the signal. This holds for First too.
func Await[T any](ctx Context, name string, s Source[T], timeout time.Duration) (value T, _ error) {
	cases := []Case{s.Into(&value)}
	if timeout != 0 {
		cases = append(cases, After(timeout))
	}
	_, err := ctx.x.awaitFirst(name, KindAwait, cases)
	return value, err
}

// First is a step that waits for the first of several cases, like a select statement, and returns
// its index:
//
//	switch workflow.First(ctx, "decision", Approved.Into(&by), payment, workflow.After(time.Hour)) {
//
// If several are ready, the one that became ready first wins. First takes at most one signal, and
// leaves the others for later steps. A Future that loses continues until the function returns.
//
// The history records the name of a signal, and the position of a Future among the futures. So a
// new program may add and reorder cases, but must keep the order of the futures.
func First(ctx Context, name string, cases ...Case) int {
	i, _ := ctx.x.awaitFirst(name, KindFirst, cases)
	return i
}

// Case is something that First can wait for: a *Future, or the result of After, Signal.Into or
// Update.Into.
type Case interface{ asCase() waitCase }

// waitCase has the fields for one kind of Case.
type waitCase struct {
	delay  time.Duration
	future *branch

	signal  AnySignal
	receive func(x *replay, name string, s *step) // stores the value that the step has taken
}

func (c waitCase) asCase() waitCase { return c }

// After returns the Case that is ready d after the run has first reached its First.
func After(d time.Duration) Case { return waitCase{delay: cmp.Or(d, -1)} }

// timerCase and futureCase are values of step.Case. The name of a signal has no @.
const timerCase = "@timer"

func futureCase(position int) string { return fmt.Sprint("@future", position) }

// awaitFirst takes a step that waits for cases, and returns the index of the one that has ended it.
func (x *replay) awaitFirst(name string, kind Kind, cases []Case) (int, error) {
	x.enter()
	defer x.leave()
	if len(cases) == 0 {
		x.pause("step %q has no case, and would never end", name)
	}
	r := &request{name: name, step: step{Kind: kind}}
	// The history does not record an index, so that a new program may add and reorder cases.
	indexes := map[string]int{} // by step.Case
	var signals []string
	for i := range cases {
		switch c := cases[i].asCase(); {
		case c.future != nil:
			indexes[futureCase(len(r.futures))] = i
			r.futures = append(r.futures, c.future)
		case c.signal != nil:
			if _, err := x.def.signal(c.signal); err != nil {
				x.pause("%v", err)
			}
			if slices.Contains(signals, c.signal.Name()) {
				x.pause("step %q has two cases for the signal %s; remove one", name, c.signal.Name())
			}
			indexes[c.signal.Name()] = i
			signals = append(signals, c.signal.Name())
		case r.delay == 0 || c.delay < r.delay: // a longer timer cannot win
			indexes[timerCase] = i
			r.delay = c.delay
		}
	}
	r.step.Signals = strings.Join(signals, " ")

	s := x.await(r)
	if s.Result.Code != 0 {
		return 0, s.Result.toError(x.def.typ, stepLabel(name))
	}
	i, ok := indexes[s.Case]
	if !ok {
		x.pause("step %q has ended with the case %s, which it no longer has; restore that, or test Version", name, s.Case)
	}
	if c := cases[i].asCase(); c.future != nil {
		x.join(c.future)
	} else if c.signal != nil {
		c.receive(x, name, &s)
	}
	return i, nil
}

// advanceWait ends a Sleep, an Await or a First with the case that became ready first, if any is.
func (t *turn) advanceWait(r *request, s step) step {
	before := s
	s.Signals = r.step.Signals // a new program may have added one
	// Sequence numbers order all events of the run, so the lowest one became ready first.
	first := uint64(math.MaxUint64)
	consider := func(which string, number uint64) {
		if number < first {
			s.Case = which
			first = number
		}
	}
	for i, b := range r.futures {
		if b.isDone {
			consider(futureCase(i), b.endNumber)
		}
	}
	if signal, number := t.oldestSignal(s.Signals); signal != "" {
		consider(signal, number)
	}
	switch {
	case r.delay == 0:
		// The step has no timer.
	case s.DueNumber != 0:
		consider(timerCase, s.DueNumber)
	case r.delay < 0 && s.Due == 0:
		// The timer is over at once, but any other case that is ready wins.
		consider(timerCase, math.MaxUint64-1)
	case s.Due == 0 && s.Case == "":
		s.Due = t.remind(stepReminder+r.name, r.delay)
	}
	switch {
	case s.Case == "":
		if s != before {
			t.putStep(r.name, s)
		}
		return s
	case s.Case == timerCase && s.Kind == KindAwait:
		return t.endStep(r.name, s, ownFailure(codeTimeout))
	case strings.HasPrefix(s.Case, "@"):
		// A timer or a future has won, so there is no signal to take.
		return t.endStep(r.name, s, result{})
	}
	return t.takeSignal(r.name, s)
}

// lateSignalWindow is how long after a timeout takeLateSignal may reverse it. It only has to cover
// the commit between the timeout and the function's return.
const lateSignalWindow = 10 * time.Second

// takeLateSignal keeps a signal from being dropped that has come between the timeout of its step and
// the function's return. If the run has not acted on the timeout, the step takes the signal after
// all. It reports whether a step did. replayed has the names of the steps that the function has taken.
func (t *turn) takeLateSignal(replayed map[string]bool) bool {
	if t.Run.InboxBytes == 0 {
		return false
	}
	hasTimedOut := func(s step) bool {
		return s.Case == timerCase && s.Signals != "" && t.now-s.Ended < int64(lateSignalWindow)
	}
	// Find the run's last action. A poll that has found no signal is none.
	var last uint64
	for _, s := range t.Steps.All() {
		if isPoll := s.Started == s.Ended; !isPoll || !hasTimedOut(s) {
			last = max(last, s.Number, s.EndNumber)
		}
	}
	for _, a := range t.Answers.All() {
		last = max(last, a.Number)
	}
	for name, s := range t.Steps.All() {
		// Whatever the run has done after a timeout may depend on it, so it can then not be reversed.
		if !hasTimedOut(s) || s.EndNumber < last || !replayed[name] {
			continue
		}
		// No signal has come, or this program no longer has it.
		if signal, _ := t.oldestSignal(s.Signals); t.def.signals[signal] == nil {
			continue
		}
		// The later steps are only polls. With the signal, the function may take other ones.
		for laterName, later := range t.Steps.All() {
			if later.Number > s.EndNumber {
				t.deleteStep(laterName)
			}
		}
		t.takeSignal(name, s)
		return true
	}
	return false
}
