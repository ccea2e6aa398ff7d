package whole

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/rpc"
)

const (
	// stampKey is the kv key that both clusters write.
	stampKey = "stamps"
	// unknownType is a type that no member has.
	unknownType = "nobody"
)

// versionedState is what a key of type "versioned" holds.
type versionedState struct {
	exists bool
	balances
}

// worker uses all features. It is the only writer of its keys, so it knows which states they may have.
type worker struct {
	f   *featureRun
	key string
	rnd *rand.Rand
	n   int // the last number that was used as a value

	possible   map[versionedState]bool // states that its versioned key may have, as of the phase seen
	seen       phase
	saved      map[string]snapshot // by type
	tokens     map[string]uint64   // the highest so far, by kind
	stamps     map[string]bool     // issued by kv for stampKey
	oldStamp   string              // of a value that was replaced
	keyedCalls []*keyedCall
	sagas      []*startedSaga
	indexed    indexedLog

	lastErasure int // the keyedCalls with lower values may have been erased

	stopWatcher func()
	mu          sync.Mutex
	written     map[versionedState]bool // all states that its versioned key may ever have had
	watched     versionedState          // the last state that its watcher has shown
}

// snapshot is the saved state of a key.
type snapshot struct {
	pages map[string][]byte
	state versionedState
}

func (f *featureRun) newWorker(i int) *worker {
	w := &worker{f: f, key: fmt.Sprint("w", i), rnd: rand.New(rand.NewPCG(f.script.Seed, uint64(2000+i))),
		possible: map[versionedState]bool{{}: true}, written: map[versionedState]bool{{}: true},
		saved: map[string]snapshot{}, tokens: map[string]uint64{}, stamps: map[string]bool{}}
	for _, stamp := range f.stamps {
		w.stamps[stamp] = true
	}
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { w.watch(ctx) })
	w.stopWatcher = func() { stop(); wg.Wait() }
	return w
}

func (w *worker) close() { w.stopWatcher() }

func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		if n := w.f.node(w.rnd.Int()); n != nil {
			pick(w.rnd, w.repeatCall, w.repeatCall,
				w.set, w.set, w.set, w.set, w.remove, w.get, w.observe, w.observe, w.save, w.restore,
				w.remind, w.lock, w.queue, w.swap, w.callInvalid, w.pay, w.pay, w.pay, w.pay, w.expire, w.driveSaga,
				w.writeIndexed, w.writeIndexed, w.writeIndexed, w.writeIndexed)(n)
		}
		time.Sleep(w.f.script.WorkerPause * time.Duration(50+w.rnd.IntN(300)) / 200)
	}
}

// call makes a call through a member or through the client, and returns its error. After an unknown
// outcome, it waits until the message can no longer take effect.
func (w *worker) call(n *chainmail.Node, what string, f func(ctx context.Context, a actor.Asker) error) error {
	began, through := w.f.phase(), pick[actor.Asker](w.rnd, n, w.f.client)
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	served := w.f.serves(through)
	err := f(ctx, through)
	var call *rpc.Error
	if errors.As(err, &call) && call.AppCode == protocol.AppNewerSchema {
		w.f.found.add("schema", "%s %s: %v", what, w.key, err)
	}
	failed := errors.Is(err, rpc.ErrUnavailable) || errors.Is(err, rpc.ErrUnknownOutcome)
	hitLimit := w.f.script.limitsQueues() && isRefusedRetry(err)
	if failed && !hitLimit && served && w.f.serves(through) && w.f.noFaultSince(began) {
		w.f.found.add("progress", "%s %s has failed without a fault: %v", what, w.key, err)
	}
	if err != nil && !notRun(err) && !answered(err) {
		<-ctx.Done()
	}
	return err
}

// ask is call with any member that runs.
func (w *worker) ask(what string, f func(ctx context.Context, a actor.Asker) error) error {
	n := w.f.node(w.rnd.Int())
	if n == nil {
		return errNoMember
	}
	return w.call(n, what, f)
}

// post calls a method over HTTP. Each failure counts as an unknown outcome.
func post(ctx context.Context, n *chainmail.Node, typ, key, method string, message any) error {
	answer := serveHTTP(ctx, n, typ, key, method, message)
	switch answer.Code {
	case http.StatusOK:
		return nil
	case http.StatusBadRequest, http.StatusUnprocessableEntity:
		return fmt.Errorf("%w: %.200s", rpc.ErrRejected, answer.Body)
	}
	return fmt.Errorf("status %d: %.200s", answer.Code, answer.Body)
}

// allowLosses lets the versioned key have any earlier state, if writes may have been lost since its last
// call.
func (w *worker) allowLosses() {
	now := w.f.phase()
	if w.f.lostSince(w.seen) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.possible = maps.Clone(w.written)
	}
	w.seen = now
}

// write makes a call that changes the versioned key. next returns the state after the call, given the
// state before it.
func (w *worker) write(next func(versionedState) versionedState, call func() error) {
	w.allowLosses()
	after := map[versionedState]bool{}
	w.mu.Lock()
	for s := range w.written { // a loss may bring back any of them during the call
		w.written[next(s)] = true
	}
	w.mu.Unlock()
	for s := range w.possible {
		after[next(s)] = true
	}
	switch err := call(); {
	case err == nil:
		w.possible = after
	case !notRun(err):
		maps.Copy(w.possible, after)
	}
}

// check compares what a read has shown with the possible states.
func (w *worker) check(what string, shown any, matches func(versionedState) bool) {
	w.allowLosses()
	before := slices.Collect(maps.Keys(w.possible))
	if !slices.ContainsFunc(before, matches) {
		w.f.found.add("state", "%s of %s/%s: got %+v, want one of %+v", what, versionedType, w.key, shown, before)
	}
}

func (w *worker) set(n *chainmail.Node) {
	w.n++
	var last balances
	for s := range w.possible {
		last = balances{max(last.A, s.A), max(last.B, s.B)}
	}
	b := pick(w.rnd, balances{}, balances{w.n, last.B}, balances{w.n, last.B}, balances{last.A, w.n}, balances{last.A, w.n})
	overHTTP := w.rnd.IntN(4) == 0
	w.write(func(versionedState) versionedState { return versionedState{true, b} }, func() error {
		return w.call(n, "set", func(ctx context.Context, a actor.Asker) error {
			if overHTTP {
				return post(ctx, n, versionedType, w.key, "set", b)
			}
			_, err := versionedPrograms[0].set.Ask(ctx, a, w.key, b)
			return err
		})
	})
}

func (w *worker) remove(n *chainmail.Node) {
	w.write(func(versionedState) versionedState { return versionedState{} }, func() error {
		return w.call(n, "remove", func(ctx context.Context, a actor.Asker) error {
			_, err := versionedPrograms[0].remove.Ask(ctx, a, w.key, actor.None{})
			return err
		})
	})
}

func (w *worker) get(n *chainmail.Node) {
	w.call(n, "get", func(ctx context.Context, a actor.Asker) error {
		b, err := versionedPrograms[0].get.Ask(ctx, a, w.key, actor.None{})
		if err == nil {
			w.check("a query", b, func(s versionedState) bool { return s.balances == b })
		}
		return err
	})
}

// observe checks that a new watcher and a list agree with the model on whether the versioned key exists.
func (w *worker) observe(n *chainmail.Node) {
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	for e, err := range versionedV1.Watch(ctx, n, w.key) {
		if err == nil {
			w.check("a new watcher", stateOf(e), func(s versionedState) bool { return s == stateOf(e) })
		}
		break
	}
	if page, err := internalmember.Of(n).List(ctx,
		raw.ListQuery{Type: versionedType, Prefix: w.key, Limit: 1}); err == nil {
		w.check("a list", len(page.Items), func(s versionedState) bool { return s.exists == (len(page.Items) > 0) })
	}
}

func stateOf(e rpc.Event[*stateV1]) versionedState {
	if e.Deleted {
		return versionedState{}
	}
	return versionedState{true, e.State.get()}
}

// watch follows the versioned key until ctx ends. Each state must be one that the versioned key may have had.
func (w *worker) watch(ctx context.Context) {
	for e, err := range versionedV1.Watch(ctx, w.f.client, w.key) {
		if err != nil {
			if ctx.Err() == nil {
				w.f.found.add("watch", "the watcher of %s has ended: %v", w.key, err)
			}
			return
		}
		w.mu.Lock()
		w.watched = stateOf(e)
		if !w.written[w.watched] {
			w.f.found.add("watch", "the watcher of %s shows %+v, which the key never had", w.key, w.watched)
		}
		w.mu.Unlock()
	}
}

// save takes a snapshot of one of the worker's keys.
func (w *worker) save(n *chainmail.Node) {
	typ := pick(w.rnd, versionedType, "lock", "queue")
	keys, err := readSnapshot(context.Background(), n, raw.SnapshotQuery{Types: []string{typ}})
	i := slices.IndexFunc(keys, func(x raw.SavedKey) bool { return x.Key == w.key })
	w.allowLosses()
	if err != nil || i < 0 || typ == versionedType && len(w.possible) > 1 {
		return
	}
	w.saved[typ] = snapshot{keys[i].Pages, slices.Collect(maps.Keys(w.possible))[0]}
}

// readSnapshot returns the keys of all pages of a snapshot.
func readSnapshot(ctx context.Context, n *chainmail.Node, q raw.SnapshotQuery) (keys []raw.SavedKey, _ error) {
	for {
		page, err := internalmember.Of(n).ReadSnapshot(ctx, q)
		keys = append(keys, page.Keys...)
		if !page.More {
			return keys, err
		}
		q.From = page.Next
	}
}

// restore restores one of the worker's keys.
func (w *worker) restore(n *chainmail.Node) {
	typ, overwrite := pick(w.rnd, versionedType, "lock", "queue"), w.rnd.IntN(2) == 0
	saved, ok := w.saved[typ]
	if !ok {
		return
	}
	restore := func() error {
		return w.call(n, "restore", func(ctx context.Context, _ actor.Asker) error {
			return w.f.restoreKey(ctx, n, raw.SavedKey{Type: typ, Key: w.key, Pages: saved.pages}, overwrite)
		})
	}
	if typ != versionedType {
		restore()
		return
	}
	w.write(func(s versionedState) versionedState {
		if s.exists && !overwrite {
			return s
		}
		return saved.state
	}, restore)
}

// remind sets a reminder, and waits until it has run.
func (w *worker) remind(n *chainmail.Node) {
	w.n++
	began, err := w.f.phase(), error(nil)
	w.write(func(s versionedState) versionedState { return versionedState{true, s.balances} }, func() error {
		err = w.call(n, "remind", func(ctx context.Context, a actor.Asker) error {
			_, err := versionedPrograms[0].remind.Ask(ctx, a, w.key, w.n)
			return err
		})
		return err
	})
	for end := time.Now().Add(dueTimeout); err == nil && !w.f.lostSince(began); time.Sleep(time.Second) {
		got, err := versionedPrograms[0].reminded.Ask(context.Background(), w.f.client, w.key, actor.None{})
		if err == nil && got == w.n {
			return
		}
		if time.Now().After(end) {
			w.f.found.add("reminder", "the reminder of %s has not run: got %d, %v, want %d", w.key, got, err, w.n)
			return
		}
	}
}

// issued checks that a number is above all earlier ones of its kind.
func (w *worker) issued(kind string, token uint64) {
	// After a declared loss, tokens rely on the cluster time. That can go back if many clocks differ.
	mayGoBack := !w.f.script.clocksAgree() && w.f.script.hasStep(DeclareLost) && w.f.lostSince(phase{})
	if token <= w.tokens[kind] && !mayGoBack {
		w.f.found.add("token", "%s %d of %s was issued after %d", kind, token, w.key, w.tokens[kind])
	}
	w.tokens[kind] = max(w.tokens[kind], token)
}

func (w *worker) lock(n *chainmail.Node) {
	w.n++
	w.call(n, "lock", func(ctx context.Context, a actor.Asker) error {
		lease, err := lock.Acquire.Ask(ctx, a, w.key, lock.Request{Holder: fmt.Sprint(w.n), TTL: 10})
		if err == nil {
			w.issued("fencing token", lease.Token)
		}
		return err
	})
}

func (w *worker) queue(n *chainmail.Node) {
	w.call(n, "use queue", func(ctx context.Context, a actor.Asker) error {
		id, err := queue.Push.Ask(ctx, a, w.key, queue.Item{})
		if err != nil {
			return err
		}
		w.issued("item ID", id)
		taken, err := queue.Pull.Ask(ctx, a, w.key, queue.PullRequest{Within: 10})
		if len(taken) > 0 {
			w.issued("receipt", taken[0].Token)
		}
		return err
	})
}

// swap writes stampKey, and checks that a compare-and-swap accepts neither a replaced stamp nor one
// of the other cluster.
func (w *worker) swap(n *chainmail.Node) {
	ctx, began := context.Background(), w.f.phase()
	stamp, err := n.KV().Put(ctx, stampKey, nil)
	if err != nil {
		return
	}
	if w.stamps[stamp] {
		w.f.found.add("token", "stamp %s of %s/%s was issued twice", stamp, kinds.KV, stampKey)
	}
	w.stamps[stamp] = true
	stale := pick(w.rnd, append([]string{w.oldStamp}, w.f.stamps...)...)
	if _, err := n.KV().CompareAndSwap(ctx, stampKey, stale, nil); err == nil && !w.f.lostSince(began) {
		w.f.found.add("token", "a compare-and-swap with the stale stamp %q has succeeded", stale)
	}
	w.oldStamp = stamp
}

// callInvalid calls a type that no member has, or that has an oversized name.
func (w *worker) callInvalid(n *chainmail.Node) {
	typ, overHTTP := pick(w.rnd, unknownType, unknownType, strings.Repeat("t", 2000)), w.rnd.IntN(3) == 0
	err := w.call(n, "call an unknown type as", func(ctx context.Context, a actor.Asker) error {
		if overHTTP {
			return post(ctx, n, typ, w.key, "get", nil)
		}
		_, err := a.Invoke(ctx, rpc.Request{Type: typ, Key: w.key, Method: "get"})
		return err
	})
	if err == nil {
		w.f.found.add("entrance", "a call for the type %.20s has succeeded", typ)
	}
}

// finish checks the state after the last step.
func (w *worker) finish() {
	n, ctx := w.f.node(0), context.Background()
	time.Sleep(defaultTimeout) // an owner that was replaced may delay the watcher
	w.observe(n)
	w.mu.Lock()
	watched := w.watched
	w.mu.Unlock()
	w.check("the last event of a watcher", watched, func(s versionedState) bool { return s == watched })
	for _, saga := range w.sagas {
		w.checkSaga(saga)
	}
	all, _ := n.Admin().Explain(ctx, unknownType, w.key)
	for _, x := range all {
		if x.Promised != "" || x.Activation != "" {
			w.f.found.add("entrance", "a call for an unknown type has left something behind: %+v", x)
		}
	}
}
