package whole

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// caller sends messages, one after the other. The seed and the caller's number decide what it does.
type caller struct {
	w    *world
	id   int
	n    int // messages sent
	rnd  *rand.Rand
	buf  []byte // for the value of a write; reused after each call
	ids  []*request
	last map[int]string // the stamp of its own last write, by key

	deleter *deleter
}

func newCaller(w *world, id int) *caller {
	return &caller{w: w, id: id, rnd: rand.New(rand.NewPCG(w.script.Seed, uint64(100+id))), last: map[int]string{},
		deleter: newDeleter(w, id)}
}

func (c *caller) run(ctx context.Context) {
	d := c.deleter
	for ctx.Err() == nil {
		if all := c.w.running(); len(all) > 0 {
			c.step(all[c.rnd.IntN(len(all))])
			d.step(all[d.rnd.IntN(len(all))])
		}
		time.Sleep(c.w.script.Pause/2 + time.Duration(c.rnd.Int64N(int64(c.w.script.Pause))))
	}
}

func (c *caller) step(m *member) {
	c.n++
	ctx, want, done := c.deadline()
	defer done()
	switch k := c.rnd.IntN(10); {
	case k < 2:
		c.get(ctx, m, want)
	case k < 4:
		c.put(ctx, m, want)
	case k < 6:
		c.swap(ctx, m, want)
	case m.missingType:
		c.get(ctx, m, want)
	case k == 6 && c.rnd.IntN(5) == 0:
		c.putOverHTTP(m)
	default:
		c.job(ctx, m, want)
	}
}

// expectation says how long a call may take, and why it may fail.
type expectation struct {
	timeout       time.Duration // time until the deadline
	cancelAfter   time.Duration // time until the caller cancels the call; 0: never
	mayFail       string        // why the call may fail, as known when it began; "": it must succeed
	nested        bool          // the handler asks another key with a short deadline, so the call may fail
	oldestVersion uint64        // the oldest placement that a member used when the call began
	sent          *message      // the message in the model of the limits
	sizeError     error         // the class of the error with which the limits must refuse the message; nil if it fits
	mayBeFull     bool          // the state of the key may be at its limit
}

// begin notes that a message of size bytes is about to be sent, and returns the time. inner is the
// key that its handler asks, or "" if there is none.
func (c *caller) begin(m *member, typ, key string, l *expectation, size int, inner string) time.Time {
	now := time.Now()
	l.mayFail = c.w.reasonToFail(m, typ, key)
	l.oldestVersion, _ = c.w.versions()
	keys := []string{typ + "/" + key}
	if inner != "" {
		keys = append(keys, typ+"/"+inner)
	}
	l.sent = c.w.limitModel.begin(m.node, size, keys...)
	return now
}

// deadline draws the timeout of a call, and whether its caller cancels it.
func (c *caller) deadline() (context.Context, expectation, context.CancelFunc) {
	l := expectation{timeout: pick(c.rnd, defaultTimeout, defaultTimeout, maxTimeout, 100*time.Millisecond, 10*time.Millisecond, century)}
	ctx, done := context.WithCancel(context.Background())
	if l.timeout != defaultTimeout {
		ctx, done = context.WithTimeout(context.Background(), l.timeout)
	}
	switch {
	case l.timeout == century:
		l.cancelAfter = waitTimeout
	case c.rnd.IntN(10) == 0:
		// The extra nanosecond keeps this apart from the ticks of the engine. An answer in the same
		// instant could come before the cancellation.
		l.cancelAfter = time.Duration(1+c.rnd.IntN(20))*time.Millisecond + time.Nanosecond
	}
	t := time.AfterFunc(cmp.Or(l.cancelAfter, waitTimeout), done) // waitTimeout only ends calls that would never end
	return ctx, l, func() { t.Stop(); done() }
}

const (
	defaultTimeout   = 5 * time.Second  // for a call without a deadline
	maxTimeout       = 10 * time.Second // the longest deadline, except century
	century          = 100 * 365 * 24 * time.Hour
	innerCallTimeout = time.Second // the longest time that a handler waits for another key
	waitTimeout      = time.Minute // after which a caller with the deadline century gives up
)

// fill returns the bytes of a write, in the caller's buffer.
func (c *caller) fill(x *write) []byte {
	c.buf = append(c.buf[:0], x.value()...)
	return c.buf
}

func (c *caller) newWrite() *write {
	x := &write{name: fmt.Sprintf("w%d.%d", c.id, c.n), size: c.rnd.IntN(100)}
	if c.w.script.Big > 0 && c.rnd.IntN(20) == 0 {
		x.size = c.w.script.Big
	}
	return x
}

func (c *caller) pickRegister() (int, *register) {
	i := c.rnd.IntN(len(c.w.registers))
	return i, c.w.registers[i]
}

func (c *caller) get(ctx context.Context, m *member, want expectation) {
	_, r := c.pickRegister()
	began, floor := c.begin(m, kinds.KV, r.key, &want, 0, ""), r.begin(nil)
	value, stamp, err := m.node.KV().Get(ctx, r.key)
	c.checkAnswer("get", m, kinds.KV, r.key, began, want, err, r.read(floor, value, stamp, err))
}

func (c *caller) put(ctx context.Context, m *member, want expectation) {
	i, r := c.pickRegister()
	x, id := c.newWrite(), fmt.Sprintf("p%d.%d", c.id, c.n)
	want.sizeError = c.w.script.tooBig(len(x.value()))
	began, floor := c.begin(m, kinds.KV, r.key, &want, x.size+valueOverhead, ""), r.begin(x)
	stamp, err := m.node.KV().Put(ctx, r.key, c.fill(x), c.w.script.withKey(id))
	clear(c.buf)
	c.checkAnswer("put", m, kinds.KV, r.key, began, want, err, r.wrote(x, floor, stamp, err))
	if err != nil {
		return
	}
	c.last[i] = stamp
	if c.w.script.Keyed && c.rnd.IntN(4) == 0 { // repeat it, as after a lost answer
		sent := c.w.limitModel.begin(m.node, x.size+valueOverhead, kinds.KV+"/"+r.key)
		again, err := m.node.KV().Put(ctx, r.key, c.fill(x), c.w.script.withKey(id))
		c.w.limitModel.end(sent, began.Add(want.timeout), err)
		clear(c.buf)
		if err == nil && again != stamp && !c.w.losses.anySince(x.mark) {
			c.w.found.add("stamps", "put %s of kv/%s returned stamp %s, and %s when it was repeated", x.name, r.key, stamp, again)
		}
	}
}

func (c *caller) swap(ctx context.Context, m *member, want expectation) {
	i, r := c.pickRegister()
	if c.last[i] == "" {
		c.put(ctx, m, want)
		return
	}
	x := c.newWrite()
	x.swaps = true
	x.expect, _ = parseStamp(c.last[i])
	want.sizeError = c.w.script.tooBig(len(x.value()))
	began, floor := c.begin(m, kinds.KV, r.key, &want, x.size+valueOverhead, ""), r.begin(x)
	stamp, err := m.node.KV().CompareAndSwap(ctx, r.key, c.last[i], c.fill(x))
	clear(c.buf)
	c.checkAnswer("compare-and-swap", m, kinds.KV, r.key, began, want, err, r.wrote(x, floor, stamp, err))
	c.last[i] = stamp
}

// job sends a new request to a ledger, or repeats an old one.
func (c *caller) job(ctx context.Context, m *member, want expectation) {
	if c.w.script.Keyed && len(c.ids) > 0 && c.rnd.IntN(3) == 0 {
		old := c.ids[c.rnd.IntN(len(c.ids))]
		c.ask(ctx, m, want, old)
		return
	}
	key := fmt.Sprint("l", c.rnd.IntN(c.w.script.Keys))
	r := &request{key: key, id: fmt.Sprintf("r%d.%d", c.id, c.n), refuses: c.rnd.IntN(5) == 0,
		isKeyed: c.w.script.Keyed, mark: c.w.losses.mark()}
	if c.rnd.IntN(4) == 0 {
		r.via = fmt.Sprint("v", c.rnd.IntN(c.w.script.Keys))
		r.repeats = !c.w.script.Keyed
	}
	c.w.ledgerModel.add(r)
	c.ids = append(c.ids, r)
	c.ask(ctx, m, want, r)
}

func (c *caller) ask(ctx context.Context, m *member, want expectation, r *request) {
	l, key, method, inner := c.w.types, r.key, c.w.types.do, ""
	if r.via != "" {
		key, method, inner = r.via, l.pass, r.key
	}
	c.w.ledgerModel.begin(r)
	began := c.begin(m, ledgerType, key, &want, jobOverhead, inner)
	want.mayBeFull = c.w.script.Type.Body+c.w.ledgerModel.size(r.key) > cmp.Or(c.w.script.Limits.State, protocol.DefaultState)
	id := r.id
	if r.via != "" {
		id = fmt.Sprint(id, "/", c.n) // each attempt forwards the job again, under its own key
	}
	j := job{ID: r.id, Refuse: r.refuses, Next: r.key,
		Wait: pick(c.rnd, innerCallTimeout, 50*time.Millisecond, 5*time.Millisecond)}
	if r.via == "" {
		j.Wait = 0 // the same in every attempt, because an idempotency key belongs to one message
	}
	answer, err := method.Ask(ctx, m.node, key, j, c.w.script.withKey(id))
	want.nested = r.via != ""
	if errors.Is(err, rpc.ErrFailed) && !errors.Is(err, errRefused) && !want.nested {
		c.w.found.add("limit", "do of %s/%s from %s fits all limits and failed: %v", ledgerType, key, m.id, err)
	}
	c.checkAnswer(method.Name(), m, ledgerType, key, began, want, err, nil)
	if err := c.w.ledgerModel.end(r, answer, err); err != nil {
		c.w.found.add("repeated", "%v", err)
	}
}

// checkAnswer records all violations that an answer shows. bad is the verdict of the key's model.
func (c *caller) checkAnswer(what string, m *member, typ, key string, began time.Time, want expectation, err, bad error) {
	switch {
	case errors.Is(bad, errStamps):
		c.w.found.add("stamps", "%v", bad)
	case bad != nil:
		c.w.found.add("value", "%v", bad)
	}
	c.w.limitModel.end(want.sent, began.Add(want.timeout), err)
	c.checkLimits(what, m, typ, key, want, err)
	if late := time.Since(began) - want.timeout; late > time.Second {
		c.w.found.add("late", "%s %s/%s from %s was answered %s after its deadline of %s: %v",
			what, typ, key, m.id, late, want.timeout, err)
	}
	if err != nil && want.cancelAfter > 0 && time.Since(began) == want.cancelAfter && !errors.Is(err, context.Canceled) {
		c.w.found.add("cancelled", "%s %s/%s from %s was cancelled by its caller, "+
			"and errors.Is does not find context.Canceled in its error: %v",
			what, typ, key, m.id, err)
	}
	c.w.checkProgress(m, typ, key, began, want, err)
}

// checkLimits checks an answer against the limits. They must refuse messages above them, and
// nothing else.
func (c *caller) checkLimits(what string, m *member, typ, key string, want expectation, err error) {
	rejected, overloaded := errors.Is(err, rpc.ErrRejected), errors.Is(err, rpc.ErrOverloaded)
	switch {
	case want.sizeError != nil && (err == nil || answered(err)):
		c.w.found.add("limit", "%s %s/%s from %s is too big, and was run: it should be refused as %q", what, typ, key, m.id, want.sizeError)
	case rejected && want.sizeError != rpc.ErrRejected && !want.mayBeFull:
		c.w.found.add("rejected", "%s %s/%s from %s is a right call, fits all limits and was rejected: %v", what, typ, key, m.id, err)
	case isDiskFull(err): // see checkProgress
	case overloaded && c.w.hasFaultyDisk(m): // its workers wait for the disk, so its inbox fills with calls that have ended
	case c.w.script.hasTinyMemory() && isPlacementBacklog(err): // that account holds 2 KB, also of the replicas' messages
	case c.w.script.Timers && isBacklogged(err) && want.sent.others > 0: // each of the others takes timerJob
	case overloaded && want.sizeError != rpc.ErrOverloaded && !c.w.limitModel.full(typ, want.sent):
		c.w.found.add("overloaded", "%s %s/%s from %s fits all limits and was refused, "+
			"although at most %d other messages waited with %d bytes: %v",
			what, typ, key, m.id, want.sent.others, want.sent.bytes, err)
	}
}
