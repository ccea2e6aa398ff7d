package whole

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"chainmail/actor"
)

// ledgerState is the state of an actor that counts how often each request has taken effect.
type ledgerState struct {
	Runs actor.Map[string, int]
	Body []byte
}

// errRefused is the error of a handler that refuses after it has changed the state.
var errRefused = errors.New("the handler refuses")

// job is a message to a ledger.
type job struct {
	ID     string
	Refuse bool          // fail after the change
	Next   string        // a second key, which is asked to do the same
	Wait   time.Duration // how long the second key may take
}

// jobResult is the answer to a job.
type jobResult struct {
	Runs   int // how often the job with this ID has run, including this time
	Filler []byte
}

// ledgers is the actor type that a script tests.
type ledgers struct {
	typ  *actor.Type[ledgerState]
	do   *actor.Method[job, jobResult]
	pass *actor.Method[job, jobResult]
	tick *actor.Method[actor.None, actor.None]
	runs *actor.Method[actor.None, map[string]int]
	w    *world
}

const (
	ledgerType = "ledger"
	// timerJob is how long a handler that sets a timer runs.
	timerJob = 100 * time.Millisecond
)

func newLedgers(w *world) *ledgers {
	o := w.script.Type
	l := &ledgers{w: w}
	l.typ = actor.NewType(ledgerType, actor.Options[ledgerState]{
		Replicas: o.Replicas, Mailbox: o.Mailbox, Idle: o.Idle,
		LocalReads: o.LocalReads, Errors: map[uint16]error{1: errRefused},
		OnDeactivate: l.ended,
	})
	l.do = actor.Handle(l.typ, "do", l.run)
	l.tick = actor.Handle(l.typ, "tick", func(context.Context, *ledgerState, actor.None) (actor.None, error) { return actor.None{}, nil })
	l.pass = actor.Handle(l.typ, "pass", func(ctx context.Context, _ *ledgerState, j job) (jobResult, error) {
		short, end := context.WithTimeout(ctx, j.Wait)
		defer end()
		j.Wait = 0 // it differs between attempts, and an idempotency key belongs to one message
		return l.do.Ask(short, actor.Node(ctx), j.Next, j, w.script.withKey(j.ID))
	})
	l.runs = actor.Query(l.typ, "runs", func(_ context.Context, s *ledgerState, _ actor.None) (map[string]int, error) {
		return maps.Collect(s.Runs.All()), nil
	})
	return l
}

func (l *ledgers) run(ctx context.Context, s *ledgerState, j job) (jobResult, error) {
	n, _ := s.Runs.Get(j.ID)
	s.Runs.Set(j.ID, n+1)
	o := l.w.script.Type
	if len(s.Body) < o.Body {
		s.Body = make([]byte, o.Body)
	}
	if l.w.script.Timers {
		time.Sleep(timerJob) // meanwhile the timer of the previous message becomes due
		if err := actor.After(ctx, "tick", 20*time.Millisecond, l.tick, actor.None{}); err != nil {
			return jobResult{}, err
		}
	}
	if j.Refuse {
		return jobResult{}, errRefused
	}
	return jobResult{n + 1, make([]byte, o.Answer)}, nil
}

// ended is the OnDeactivate hook. It checks that actor.Current works there.
func (l *ledgers) ended(ctx context.Context, _ *ledgerState, reason string) {
	if actor.Current(ctx) == nil {
		l.w.found.add("hook", "OnDeactivate of %s (%s) does not know its key: actor.Current returned nil", ledgerType, reason)
	}
}

// request is what the model knows about one idempotency key.
type request struct {
	key, id  string
	via      string // the key that passes the request on; "": none
	refuses  bool   // its handler fails
	repeats  bool   // it is passed on without an idempotency key, by a handler that may run again after a failover
	answered bool   // by the handler, without an error
	refused  error  // the handler's own error
	maybe    bool   // some attempt has an unknown outcome
	notRun   error  // the last error that promised that nothing happened
	open     int    // attempts under way
	isKeyed  bool   // it has an idempotency key
	mark     int    // of world.losses, before its first attempt
}

// ledgerModel is the model of all ledgers. Each request takes effect at most once, and every answer
// must be consistent with whether it did.
type ledgerModel struct {
	losses *periods

	mu  sync.Mutex
	all []*request
}

func (b *ledgerModel) add(r *request) { b.mu.Lock(); defer b.mu.Unlock(); b.all = append(b.all, r) }

func (b *ledgerModel) begin(r *request) { b.mu.Lock(); defer b.mu.Unlock(); r.open++ }

// mayRepeat reports whether a request may take effect twice. A declared loss may include the record
// of its idempotency key.
func (b *ledgerModel) mayRepeat(r *request) bool {
	return r.repeats || r.isKeyed && b.losses.anySince(r.mark)
}

// end compares the answer to one attempt with the model.
func (b *ledgerModel) end(r *request, answer jobResult, err error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	r.open--
	switch {
	case err == nil:
		r.answered = true
		if answer.Runs != 1 && !b.mayRepeat(r) {
			return fmt.Errorf("request %s of %s/%s ran %d times", r.id, ledgerType, r.key, answer.Runs)
		}
	case errors.Is(err, errRefused):
		r.refused = err
	case notRun(err):
		r.notRun = err
	default:
		r.maybe = true
	}
	return nil
}

// check compares how often the requests of a key took effect with what their callers were told.
func (b *ledgerModel) check(key string, runs map[string]int) (out []error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.all {
		n := runs[r.id]
		bad := func(format string, args ...any) {
			args = append([]any{r.id, ledgerType, key, n}, args...)
			out = append(out, fmt.Errorf("request %s of %s/%s took effect %d times: "+format, args...))
		}
		switch {
		case r.key != key || r.open > 0:
		case n > 1 && b.mayRepeat(r):
		case n > 1:
			bad("once was promised")
		case r.answered && n == 0 && !b.losses.anySince(r.mark):
			bad("it was answered")
		case r.refused != nil && !r.maybe && n != 0:
			bad("its handler refused it, which has to leave 0")
		case r.notRun != nil && r.refused == nil && !r.answered && !r.maybe && n == 1:
			bad("%w: its caller was told that it was not run: %w", errClass, r.notRun)
		}
	}
	return out
}

var errClass = errors.New("an error has the wrong class")

// size returns an upper bound for the bytes that the requests of a key take in its state.
func (b *ledgerModel) size(key string) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.all {
		if r.key == key {
			n += entryOverhead
		}
	}
	return n
}

// keys returns the keys of all requests.
func (b *ledgerModel) keys() (out []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.all {
		if !slices.Contains(out, r.key) {
			out = append(out, r.key)
		}
	}
	return out
}
