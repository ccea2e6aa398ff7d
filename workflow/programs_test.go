package workflow_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/internal/syncx"
	"chainmail/rpc"
	"chainmail/workflow"
)

// This file draws and runs the programs of TestGeneratedPrograms.

// always is a number of failures that no test reaches.
const always = 1 << 30

// An operation is one step of a generated program. Its name is unique in a scenario.
type operation struct {
	name         string
	kind         workflow.Kind
	duration     time.Duration // of an attempt or a wait; -1: a Step blocks, and an Await does not wait
	resultBytes  int
	isLimited    bool
	ignoresError bool
	isUnstable   bool // its message differs in each replay

	// Its first attempts panic, and the next ones fail. Then it succeeds, unless it is declined.
	panics, failures, errorBytes, maxAttempts int
	isDeclined                                bool

	undo         workflow.Kind // the kind of its compensation, or ""
	undoFailures int
	isUndoTaken  bool // an earlier run has the ID and the input of its compensation
}

func (op operation) hasEffect() bool {
	return op.kind == workflow.KindStep || op.kind == workflow.KindCall || op.kind == workflow.KindChild
}

// canBeUndone reports whether its compensation can succeed.
func (op operation) canBeUndone() bool { return op.undoFailures != always && !op.isUndoTaken }

// A script is the body of a workflow function.
type script struct {
	stages [][]operation // the operations of a stage run in parallel
	end    string        // "succeed", "fail", "panic", or "race": it fails once a part of the last stage is done

	// If sharesVariables is set, each message depends on the order in which the earlier steps have returned.
	sharesVariables bool
	workers         int // the branches that take the operations of a stage from a list; 0: one for each
}

// A program has a script for each run, by its ID. That of a child is the name of its step.
type program map[string]script

const rootRun = "root"

// generator draws programs. Those of a healthy one end without a cancellation.
type generator struct {
	*rand.Rand
	isHealthy       bool
	sharesVariables bool
	takenUndos      []entry              // see operation.isUndoTaken
	operations      map[string]operation // as they were drawn first
	losesUndo       map[string]bool      // the operations whose compensation the second program lacks
}

func (g *generator) oneIn(n int) bool { return g.IntN(n) == 0 }

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) drawScript(p program, run string) {
	s := script{end: pick(g, "succeed", "succeed", "succeed", "fail", "fail", "race")}
	if !g.isHealthy && g.oneIn(6) {
		s.end = "panic"
	}
	widths := []int{1, 1, 1, 2, 3}
	if g.sharesVariables {
		s.sharesVariables = true
		s.workers = pick(g, 0, 2)
		widths = []int{1, 2, 3, 4}
	}
	for range 1 + g.IntN(4) {
		var stage []operation
		for range pick(g, widths...) {
			stage = append(stage, g.drawOperation(p, run))
		}
		s.stages = append(s.stages, stage)
	}
	if g.oneIn(5) {
		s.stages = slices.Insert(s.stages, 0, g.drawFanOut())
	}
	p[run] = s
}

// fanOutBytes is a size with which the results of a fan-out exceed what a run can store.
const fanOutBytes = 400 << 10

// drawFanOut returns many steps that meet the same outage.
func (g *generator) drawFanOut() (stage []operation) {
	op := operation{kind: workflow.KindStep, failures: 1, errorBytes: 1500, maxAttempts: g.IntN(2), ignoresError: true}
	if !g.isHealthy {
		op.resultBytes = pick(g, 0, 2000, 2000, 2000, fanOutBytes)
	}
	for range 25 {
		stage = append(stage, g.add(op))
	}
	return stage
}

func (g *generator) add(op operation) operation {
	op.name = fmt.Sprint(op.kind, len(g.operations))
	g.operations[op.name] = op
	return op
}

func (g *generator) drawOperation(p program, run string) operation {
	op := operation{
		kind: pick(g, workflow.KindStep, workflow.KindStep, workflow.KindStep, workflow.KindCall, workflow.KindCall,
			workflow.KindChild, workflow.KindSleep, workflow.KindAwait, workflow.KindFirst),
		duration:     pick(g, 0, 10*time.Millisecond, 700*time.Millisecond),
		resultBytes:  pick(g, 0, 300),
		isLimited:    g.oneIn(5),
		ignoresError: g.oneIn(3),
		failures:     pick(g, 0, 0, 0, 1, 2),
		errorBytes:   pick(g, 10, 3000),
		maxAttempts:  pick(g, 0, 0, 0, 1, 3),
		isDeclined:   g.oneIn(12),
		undo:         pick(g, "", workflow.KindCall, workflow.KindStep, workflow.KindChild),
		undoFailures: pick(g, 0, 0, 0, 0, 1, 2, always),
	}
	if op.kind == workflow.KindChild && len(g.operations) > 8 { // bounds the depth
		op.kind = workflow.KindCall
	}
	switch mistake := g.IntN(16); {
	case mistake == 0:
		op.panics = 1
	case g.isHealthy:
	case mistake == 1:
		op.panics = always
	case mistake == 2:
		op.failures = always
	case mistake == 3:
		op.duration = -1
	case mistake <= 6:
		op.resultBytes = pick(g, 10<<10, 40<<10, 900<<10, 1<<20)
	case mistake <= 9:
		op.isUnstable = op.kind == workflow.KindCall || op.kind == workflow.KindChild
	}
	op.isUndoTaken = op.undo == workflow.KindChild && op.undoFailures == 0 && g.oneIn(4)
	op = g.add(op)
	if op.isUndoTaken {
		g.takenUndos = append(g.takenUndos, entry{Run: run, Name: op.name, IsUndo: true})
	}
	if op.kind == workflow.KindChild {
		g.drawScript(p, op.name)
	}
	return op
}

// drawNextVersion adds, removes and reorders steps, and removes compensations.
func (g *generator) drawNextVersion(old program) program {
	if g.sharesVariables { // other steps would change its messages, which pauses its runs
		return old
	}
	next := program{}
	for _, run := range slices.Sorted(maps.Keys(old)) {
		s := script{end: pick(g, old[run].end, "fail")}
		for _, stage := range old[run].stages {
			stage = slices.Clone(stage)
			if g.oneIn(4) {
				stage[0].undo = ""
				g.losesUndo[stage[0].name] = true
			}
			if !g.oneIn(5) {
				s.stages = append(s.stages, stage)
			}
		}
		if g.oneIn(3) {
			slices.Reverse(s.stages)
		}
		if g.oneIn(2) {
			s.stages = slices.Insert(s.stages, 0, []operation{g.drawOperation(next, run)})
		}
		next[run] = s
	}
	return next
}

// An entry asks the ledger to book an operation or its compensation.
type entry struct {
	Run, Name string
	IsUndo    bool
	Value     uint32 // a correct program has the same in each replay
}

// An account is the committed record of the calls of one operation.
type account struct{ Bookings []booking }

var (
	accounts = actor.NewType("account", actor.Options[account]{Errors: map[uint16]error{3: errDeclined}})
	book     = actor.Handle(accounts, "book", func(ctx context.Context, a *account, e entry) (string, error) {
		l := actor.Dependency[*ledger](ctx)
		op := l.operations[e.Name]
		switch n := l.noteAttempt(e); {
		case e.IsUndo && n <= op.undoFailures && op.undo == workflow.KindCall:
			return "", []error{errDeclined, rpc.ErrUnavailable}[n%2]
		case e.IsUndo:
			op.resultBytes = 0
		case n <= op.panics:
			panic("as drawn")
		case n <= op.failures:
			return "", rpc.ErrUnavailable
		case op.isDeclined:
			return "", errDeclined
		}
		a.Bookings = append(a.Bookings, booking{e, l.tick()})
		return strings.Repeat("x", op.resultBytes), nil
	})

	quickRetry = workflow.Retry{MaxPause: 300 * time.Millisecond}
	twoSlots   = workflow.NewLimit("two", 2)

	// undoOutside fails as drawn, in all the ways in which a function can.
	undoOutside = func(ctx context.Context, _ string, e entry) error {
		l := actor.Dependency[*ledger](ctx)
		switch n := l.noteAttempt(entry{Name: "outside " + e.Name}); {
		case n > l.operations[e.Name].undoFailures:
			l.noteOutside(e)
			return nil
		case n%3 == 2:
			panic("as drawn")
		case n%3 == 0:
			return errors.New("down")
		}
		return errDeclined
	}
	undoFunc = workflow.NewUndoFunc("undo", undoOutside, quickRetry, twoSlots)
	// undoFlow commits its effect first, and then has a step that may fail.
	undoFlow = workflow.New("undo", func(ctx workflow.Context, e entry) (none, error) {
		if _, err := workflow.Call(ctx, "book", book, e.Name, e); err != nil {
			return none{}, err
		}
		return workflow.Step(ctx, "mail", func(ctx context.Context) (none, error) {
			return none{}, undoOutside(ctx, "", entry{Name: e.Name})
		}, workflow.Retry{MaxAttempts: 1})
	}, options)
)

// interpreter is the workflow that runs a program. The input of a child is the entry of its step.
type interpreter struct {
	*workflow.Workflow[entry, string]
	ledger *ledger
}

func newInterpreter(p program, l *ledger, timeout time.Duration) *interpreter {
	w := &interpreter{ledger: l}
	o := options
	o.UndoFuncs = []workflow.AnyUndoFunc{undoFunc}
	o.Timeout = timeout
	w.Workflow = workflow.New("generated", func(ctx workflow.Context, _ entry) (string, error) {
		return "", w.runScript(ctx, p[workflow.ID(ctx)])
	}, o)
	return w
}

func (w *interpreter) runScript(ctx workflow.Context, s script) (err error) {
	defer w.ledger.tick()
	var order uint32 // a checksum of the names of the steps that have returned
	for i, stage := range s.stages {
		left := stage
		work := func() (none, error) {
			for len(left) > 0 {
				op := left[0]
				left = left[1:]
				err := w.take(ctx, op, order)
				if s.sharesVariables {
					order = crc32.Update(order, crc32.IEEETable, []byte(op.name))
				}
				if err != nil && !op.ignoresError {
					return none{}, err
				}
			}
			return none{}, nil
		}
		var futures []workflow.Case
		for range cmp.Or(s.workers, len(stage)) {
			futures = append(futures, workflow.Go(ctx, work))
		}
		if s.end == "race" && i == len(s.stages)-1 {
			workflow.First(ctx, "race of "+stage[0].name, futures...)
			break
		}
		for _, f := range futures {
			if _, err := f.(*workflow.Future[none]).Wait(); err != nil {
				return err
			}
		}
	}
	switch s.end {
	case "succeed":
		return nil
	case "panic":
		panic("as drawn")
	}
	return errDeclined
}

func (w *interpreter) take(ctx workflow.Context, op operation, value uint32) (err error) {
	e := entry{Run: workflow.ID(ctx), Name: op.name, Value: value}
	if op.isUnstable {
		e.Value = uint32(w.ledger.tick())
	}
	retry := quickRetry
	retry.MaxAttempts = op.maxAttempts
	stepOptions := []workflow.StepOption{retry}
	var callOptions []workflow.CallOption
	if op.undo != "" {
		undo := compensationOf(op.undo, entry{Run: e.Run, Name: e.Name, IsUndo: true})
		stepOptions = append(stepOptions, undo)
		callOptions = append(callOptions, undo)
	}
	if op.isLimited {
		stepOptions = append(stepOptions, twoSlots)
	}
	var signal string
	var update *workflow.Request[int, int]
	switch op.kind {
	case workflow.KindStep:
		f := func(ctx context.Context) (string, error) { return w.attempt(ctx, op, e) }
		_, err = workflow.Step(ctx, op.name, f, stepOptions...)
	case workflow.KindCall:
		_, err = workflow.Call(ctx, op.name, book, op.name, e, callOptions...)
	case workflow.KindChild:
		_, err = workflow.Child(ctx, op.name, w.Workflow, op.name, e, callOptions...)
	case workflow.KindSleep:
		workflow.Sleep(ctx, op.name, op.duration)
	case workflow.KindAwait:
		signal, _ = workflow.Await(ctx, op.name, approved, cmp.Or(op.duration, -1))
	case workflow.KindFirst:
		workflow.First(ctx, op.name, approved.Into(&signal), doubled.Into(&update), workflow.After(op.duration))
	}
	if err == nil && op.hasEffect() {
		w.ledger.noteReported(e)
	}
	if update != nil {
		signal = fmt.Sprint(update.Value)
		if !op.ignoresError {
			update.Answer(2 * update.Value)
		}
	}
	if signal != "" {
		w.ledger.noteTaken(signal, op.name)
	}
	return err
}

func compensationOf(kind workflow.Kind, e entry) workflow.Compensation {
	switch kind {
	case workflow.KindCall:
		return workflow.Undo(book, e.Name, e)
	case workflow.KindChild:
		return workflow.Undo(undoFlow, e.Name, e)
	}
	return undoFunc.With(e)
}

// attempt is the function of a Step. Each attempt has an effect, and that comes late, so that a
// compensation that does not wait for it is noticed.
func (w *interpreter) attempt(ctx context.Context, op operation, e entry) (string, error) {
	n := w.ledger.noteAttempt(e)
	if op.duration < 0 {
		<-ctx.Done()
	}
	if !syncx.Sleep(ctx, op.duration) {
		time.Sleep(100 * time.Millisecond)
	}
	w.ledger.noteOutside(e)
	switch {
	case n <= op.panics:
		panic("as drawn")
	case n <= op.failures:
		return "", errors.New(strings.Repeat("x", op.errorBytes))
	case op.isDeclined:
		return "", errDeclined
	}
	w.ledger.noteSuccess(op.name)
	return strings.Repeat("x", op.resultBytes), nil
}
