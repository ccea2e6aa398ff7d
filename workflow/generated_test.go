package workflow_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/workflow"
)

var (
	firstSeed = flag.Int("start", 0, "the first seed of TestGeneratedPrograms")
	seedCount = flag.Int("seeds", 0, "the number of seeds of TestGeneratedPrograms; 0: as the tier says")
)

// TestGeneratedPrograms draws a workflow, the errors, panics and sizes of its steps, a size limit, a
// second version of the program, signals and a cancellation. Branches may share variables, messages
// may differ in a replay, and the ID of a compensation may be taken. A ledger then checks five rules:
//
//  1. A committed effect is not repeated.
//  2. A run that does not succeed undoes each effect that has begun with a compensation, and no other.
//  3. Cancel ends every run. The operator skips only the compensations that cannot succeed.
//  4. An acknowledged signal is taken once, or its sender can learn that it was not.
//  5. A step returns without an error only if it has taken effect with the message of that replay.
//
// A seed fixes the scenario, but not the order of goroutines.
func TestGeneratedPrograms(t *testing.T) {
	for i := range cmp.Or(*seedCount, testenv.ByTier(5, 25, testenv.Size(50, 2000))) {
		seed := *firstSeed + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) { newScenario(t, seed).run() })
		})
	}
}

// A booking is an effect, with its position among all events.
type booking struct {
	Entry entry
	Tick  int
}

// ledger records what the code of a program does, independently of the histories of its runs.
type ledger struct {
	operations map[string]operation

	mu        sync.Mutex
	ticks     int
	triggers  map[int][]chan struct{} // closed at that tick
	attempts  map[entry]int
	outside   []booking                  // the effects of Steps and UndoFuncs
	successes map[string]int             // of Steps
	taken     map[string]map[string]bool // the steps that have got a signal, by its value
	reported  map[entry]bool             // what has returned without an error, in any replay
}

// tick counts an event of the program, and returns its number.
func (l *ledger) tick() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ticks++
	for _, trigger := range l.triggers[l.ticks] {
		close(trigger)
	}
	return l.ticks
}

func (l *ledger) noteAttempt(e entry) (count int) {
	l.tick()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts[e]++
	return l.attempts[e]
}

func (l *ledger) noteOutside(e entry) {
	b := booking{e, l.tick()}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outside = append(l.outside, b)
}

func (l *ledger) noteSuccess(step string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.successes[step]++
}

func (l *ledger) noteReported(e entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reported[e] = true
}

func (l *ledger) noteTaken(value, step string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.taken[value] == nil {
		l.taken[value] = map[string]bool{}
	}
	l.taken[value][step] = true
}

// scenario is one seed of TestGeneratedPrograms.
type scenario struct {
	*testing.T
	*generator
	ledger  *ledger
	cluster cluster
	first   program
	flow    *interpreter // runs the first program

	actions    sync.WaitGroup
	started    chan struct{}
	startTick  int // earlier bookings are of the runs that have taken the IDs of compensations
	hasRollout bool
	before     map[string]workflow.Status // of the steps that had begun before the rollout
	resumed    map[string]bool            // the runs that the operator has resumed
	sendErrors [signalCount]error
	nextFlow   *interpreter
	isDeployed atomic.Bool
}

// signalCount signals are sent. Signal i has the value i, and uses Send, Deliver or Ask in turn.
const signalCount = 6

func newScenario(t *testing.T, seed int) *scenario {
	g := &generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), operations: map[string]operation{}}
	g.losesUndo = map[string]bool{}
	g.isHealthy = g.oneIn(2)
	g.sharesVariables = g.oneIn(3)
	l := &ledger{operations: g.operations, triggers: map[int][]chan struct{}{}, attempts: map[entry]int{},
		successes: map[string]int{}, taken: map[string]map[string]bool{}, reported: map[entry]bool{}}
	s := &scenario{T: t, generator: g, ledger: l, first: program{}, hasRollout: g.oneIn(3),
		started: make(chan struct{}), before: map[string]workflow.Status{}, resumed: map[string]bool{}}
	g.drawScript(s.first, rootRun)
	timeout := pick(g, 0, 0, 0, 0, 1500*time.Millisecond)
	s.flow = newInterpreter(s.first, l, timeout)
	s.nextFlow = newInterpreter(g.drawNextVersion(s.first), l, timeout)

	// A healthy scenario keeps its limit, because a lower one may be below what is stored already.
	limit := pick(g, 48<<10, 48<<10, 4<<20)
	limits := [2]int{limit, limit}
	if !g.isHealthy {
		limits = [2]int{pick(g, 8<<10, 24<<10, 48<<10, 4<<20), pick(g, 4<<10, 48<<10)}
	}
	s.cluster = chainmailtest.New(t, chainmailtest.Options{Members: pick(g, 1, 1, 1, 3), Latency: time.Millisecond,
		Durable: s.hasRollout, Dependencies: []any{l}, Config: func(_ int, c *chainmail.Config) {
			c.Types = []actor.Registered{s.flow.Workflow, undoFlow, accounts, twoSlots}
			c.Limits.State = limits[0]
			if s.isDeployed.Load() {
				c.Types[0] = s.nextFlow.Workflow
				c.Limits.State = limits[1]
			}
		}})
	return s
}

// drawMoment returns a function that waits for a drawn event of the program, or for a drawn time.
func (s *scenario) drawMoment() (wait func()) {
	trigger := make(chan struct{})
	tick := 1 + s.IntN(3*len(s.operations))
	s.ledger.triggers[tick] = append(s.ledger.triggers[tick], trigger)
	delay := time.Duration(s.IntN(4000)) * time.Millisecond
	return func() {
		<-s.started
		select {
		case <-trigger:
		case <-time.After(delay):
		}
	}
}

func (s *scenario) run() {
	ctx, done := context.WithTimeout(s.Context(), 10*time.Minute)
	defer s.actions.Wait()
	defer done()
	client := s.cluster.Client()
	cancel := func() {
		if err := s.flow.Cancel(ctx, client, rootRun); err != nil && ctx.Err() == nil {
			s.Errorf("Cancel: %v", err)
		}
	}
	for i := range signalCount {
		wait := s.drawMoment()
		s.actions.Go(func() { wait(); s.sendErrors[i] = s.send(ctx, client, i) })
	}
	if wait := s.drawMoment(); s.oneIn(3) {
		s.actions.Go(func() { wait(); cancel() })
	}
	awaitRollout := s.drawMoment()
	for _, e := range s.takenUndos {
		must(undoFlow.Run(ctx, client, e.Name, e))
	}
	s.startTick = s.ledger.tick()
	must(0, s.flow.Start(ctx, client, rootRun, entry{}))
	close(s.started)
	if s.hasRollout {
		awaitRollout()
		s.rollOut()
	}
	if !s.isHealthy && !s.operate(8*time.Second) {
		cancel()
	}
	// After a cancellation, a step that hangs gets two minutes. If an earlier attempt still ran meanwhile, it
	// gets two more.
	if !s.operate(5 * time.Minute) {
		s.Fatalf("rule 3: the runs do not end; healthy: %t\n%s", s.isHealthy, s.describeAll())
	}
	s.actions.Wait()
	time.Sleep(time.Second) // the attempts of a member that was killed may still have their effects
	s.check()
}

func (s *scenario) send(ctx context.Context, a actor.Asker, i int) error {
	switch i % 3 {
	case 0:
		return approved.Send(ctx, a, s.flow, rootRun, fmt.Sprint(i))
	case 1:
		return approved.Deliver(ctx, a, s.flow, rootRun, fmt.Sprint(i))
	}
	answer, err := doubled.Ask(ctx, a, s.flow, rootRun, i)
	if err == nil {
		want(s.T, "rule 4: answer", answer, 2*i)
	}
	return err
}

// rollOut kills each member, and starts it with the second program and its size limit.
func (s *scenario) rollOut() {
	for _, h := range s.histories() {
		for _, step := range h.Steps {
			s.before[step.Name] = step.Status
		}
	}
	s.isDeployed.Store(true)
	for i := range s.cluster.Len() {
		s.cluster.Restart(i)
		s.cluster.Settle()
	}
}

func (s *scenario) histories() map[string]workflow.History {
	all := map[string]workflow.History{}
	for run, err := range s.flow.List(s.Context(), s.cluster.Any(), "") {
		all[must(run, err).ID] = must(s.flow.Describe(s.Context(), s.cluster, run.ID))
	}
	return all
}

func (s *scenario) describeAll() string {
	var b strings.Builder
	for _, h := range s.histories() {
		fmt.Fprintf(&b, "run %s is %s: %.300q %q\n", h.ID, h.Status, h.Error, h.WaitsFor)
		for _, step := range h.Steps {
			fmt.Fprintf(&b, "\t%s is %s: %.60q %v\n", step.Name, step.Status, step.Error, s.operations[step.Name])
		}
	}
	return b.String()
}

// operate acts as an operator who resumes paused runs, cancels those that the program cannot replay,
// and skips the compensations that cannot succeed. It reports whether all runs have ended within d.
func (s *scenario) operate(d time.Duration) (haveEnded bool) {
	ctx := s.Context()
	for end := time.Now().Add(d); !haveEnded && time.Now().Before(end); {
		time.Sleep(time.Second)
		haveEnded = true
		for id, h := range s.histories() {
			haveEnded = haveEnded && h.Status.HasEnded()
			if h.Status == workflow.Paused {
				s.resumed[id] = true
				must(0, s.flow.Resume(ctx, s.cluster, id))
			}
			// The second program adds steps without a new Version. That pauses a run again after each Resume.
			if h.Status == workflow.Paused && strings.Contains(h.Error, "is new") {
				if !s.isDeployed.Load() || s.sharesVariables {
					s.Errorf("run %s is paused, although its program has not changed: %s", id, h.Error)
				}
				must(0, s.flow.Cancel(ctx, s.cluster, id))
			}
			for _, step := range h.Steps {
				name := strings.TrimPrefix(step.Name, "undo:")
				isCurrent := slices.Contains([]workflow.Status{workflow.Running, workflow.Waiting, workflow.Failed}, step.Status)
				switch {
				case !step.IsCompensation || !isCurrent:
				case !s.operations[name].canBeUndone():
					must(0, s.flow.Skip(ctx, s.cluster, id, step.Name))
				case step.Kind == workflow.KindChild:
					undoFlow.Resume(ctx, s.cluster, name) // it may not exist yet
				}
			}
		}
	}
	return haveEnded
}

// effects has the bookings of one operation, oldest first.
type effects struct{ done, undone []booking }

func (s *scenario) check() {
	runs := s.histories()
	s.ledger.mu.Lock()
	defer s.ledger.mu.Unlock()
	bookings := s.ledger.outside
	for a, err := range accounts.List(s.Context(), s.cluster.Any(), "") {
		bookings = append(bookings, must(a, err).State.Bookings...)
	}
	bookings = slices.DeleteFunc(bookings, func(b booking) bool { return b.Tick < s.startTick })
	for _, h := range runs {
		for _, step := range h.Steps {
			if child := runs[step.Name]; child.Status == workflow.Succeeded {
				var b booking
				must(0, json.Unmarshal(child.Input, &b.Entry))
				bookings = append(bookings, b)
			}
		}
	}
	for e := range s.ledger.reported {
		if !slices.ContainsFunc(bookings, func(b booking) bool { return b.Entry == e }) {
			s.Errorf("rule 5: %s has returned, and has not taken effect with the value %d", e.Name, e.Value)
		}
	}
	for id, h := range runs {
		all := map[string]effects{}
		for _, b := range bookings {
			if e := all[b.Entry.Name]; b.Entry.Run == id && b.Entry.IsUndo {
				all[b.Entry.Name] = effects{e.done, append(e.undone, b)}
			} else if b.Entry.Run == id {
				all[b.Entry.Name] = effects{append(e.done, b), e.undone}
			}
		}
		for name, e := range all {
			s.checkEffects(h, s.operations[name], e)
		}
		if !s.hasRollout {
			s.checkScript(h, all)
		}
	}
	for i := range signalCount {
		s.checkSignal(runs[rootRun], i)
	}
	want(s.T, "slots that are still used", must(twoSlots.Usage(s.Context(), s.cluster)).Used, 0)
	if s.Failed() {
		s.Log(s.describeAll())
	}
}

func statusOf(h workflow.History, step string) workflow.Status {
	if i := slices.IndexFunc(h.Steps, func(s workflow.StepInfo) bool { return s.Name == step }); i >= 0 {
		return h.Steps[i].Status
	}
	return ""
}

func (s *scenario) checkEffects(h workflow.History, op operation, e effects) {
	// Only a function that a crash has interrupted before its commit may run again.
	mayRepeat := func(kind workflow.Kind, step string) bool {
		return kind == workflow.KindStep && s.hasRollout && s.before[step] != workflow.Succeeded
	}
	count := len(e.done)
	if op.kind == workflow.KindStep {
		count = s.ledger.successes[op.name]
	}
	mayLackUndo := s.hasRollout && s.losesUndo[op.name] && s.before[op.name] == ""
	hasUndo := op.undo != "" && !mayLackUndo
	// A function whose result was lost runs again once the operator has resumed its run.
	mayBeLost := op.resultBytes == fanOutBytes || op.resultBytes >= 1<<20
	isRepeatable := mayRepeat(op.kind, op.name) || op.kind == workflow.KindStep && mayBeLost && s.resumed[h.ID]
	isDone := len(e.done) > 0
	isUndone := len(e.undone) > 0
	isSkipped := statusOf(h, "undo:"+op.name) == workflow.Skipped && !op.canBeUndone()
	switch {
	case count > 1 && !isRepeatable:
		s.Errorf("rule 1: %s has succeeded %d times", op.name, count)
	case len(e.undone) > 1 && !mayRepeat(op.undo, "undo:"+op.name):
		s.Errorf("rule 1: %s was undone %d times", op.name, len(e.undone))
	case count > 0 && statusOf(h, op.name) != workflow.Succeeded && !isRepeatable:
		s.Errorf("rule 1: %s has succeeded, and the history has forgotten that", op.name)
	case isUndone && (h.Status == workflow.Succeeded || !isDone && !mayRepeat(op.kind, op.name)):
		s.Errorf("rule 2: %s was undone without a reason", op.name)
	case isDone && hasUndo && h.Status != workflow.Succeeded && !isUndone && !isSkipped:
		s.Errorf("rule 2: %s was not undone", op.name)
	case isDone && isUndone && e.undone[0].Tick < e.done[len(e.done)-1].Tick && !mayRepeat(op.kind, op.name):
		s.Errorf("rule 2: %s was undone before its last effect", op.name)
	}
}

// checkScript checks the order of the compensations, and that a success has left nothing out.
func (s *scenario) checkScript(h workflow.History, all map[string]effects) {
	stages := s.first[h.ID].stages
	for i, stage := range stages {
		for _, op := range stage {
			status := statusOf(h, op.name)
			isLeftOut := status == "" || status == workflow.Canceled && op.kind != workflow.KindChild
			if h.Status == workflow.Succeeded && isLeftOut {
				s.Errorf("rule 3: run %s has succeeded without %s", h.ID, op.name)
			}
			for _, later := range slices.Concat(stages[i+1:]...) {
				if a, b := all[op.name].undone, all[later.name].undone; a != nil && b != nil && a[0].Tick < b[0].Tick {
					s.Errorf("rule 2: %s was undone before %s", op.name, later.name)
				}
			}
		}
	}
}

func (s *scenario) checkSignal(h workflow.History, i int) {
	value := fmt.Sprint(i)
	isTaken := slices.ContainsFunc(h.Steps, func(s workflow.StepInfo) bool { return strings.Trim(string(s.Result), `"`) == value })
	isListed := slices.ContainsFunc(h.Signals, func(s workflow.SignalInfo) bool { return strings.Trim(string(s.Value), `"`) == value })
	seen := len(s.ledger.taken[value])
	err := s.sendErrors[i]
	var isRight bool
	switch {
	case seen > 1 || seen == 1 && !isTaken || isTaken && isListed:
	case errors.Is(err, rpc.ErrUnknownOutcome): // a crash has hidden the answer, so nothing was acknowledged
		isRight = s.hasRollout
	case errors.Is(err, workflow.ErrEnded), errors.Is(err, rpc.ErrOverloaded) && !s.isHealthy:
		isRight = !isTaken
	case err == nil && i%3 == 0:
		isRight = isTaken || isListed
	case err == nil || errors.Is(err, workflow.ErrUnanswered):
		isRight = isTaken
	}
	if !isRight {
		s.Errorf("rule 4: signal %d has the error %v; taken: %t, listed: %t, seen by %d steps", i, err, isTaken, isListed, seen)
	}
}
