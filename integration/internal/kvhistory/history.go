package kvhistory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// Client makes calls to the type kv. *api.Client implements it.
type Client interface {
	Get(ctx context.Context, key string) (value []byte, stamp string, err error)
	Put(ctx context.Context, key string, value []byte) (stamp string, err error)
	CompareAndSwap(ctx context.Context, key, expect string, value []byte) (stamp string, err error)
	Delete(ctx context.Context, key string) (existed bool, err error)
}

// Router chooses the client for each call of one caller. name describes it in a failure's report.
type Router interface {
	Route() (name string, c Client)
}

// Outcome is the kind of an answer.
type Outcome string

// The outcomes.
const (
	Found      Outcome = "found"
	NotFound   Outcome = "not found"
	Stored     Outcome = "stored"
	Swapped    Outcome = "swapped"
	Mismatch   Outcome = "stamp mismatch"
	Deleted    Outcome = "deleted"
	WasMissing Outcome = "nothing to delete"
	NotRun     Outcome = "not run"
	Unknown    Outcome = "unknown"
)

// Answers lists the outcomes that come from the key itself.
var Answers = []Outcome{Found, NotFound, Stored, Swapped, Mismatch, Deleted, WasMissing}

// call is a message of the model. No two writes have the same value, so the value that a
// compare-and-swap expects stands for its stamp.
type call struct {
	key, method string
	value       string
	expect      entry

	// These are only for the report of a failure.
	via          string
	began, ended time.Duration
}

// entry is a value and its stamp. It is zero for a key without a value.
type entry struct{ value, stamp string }

func (c *call) String() string {
	s := fmt.Sprintf("%s to %s via %s: %s %s", c.began, c.ended, c.via, c.method, c.key)
	if c.method == kinds.CAS {
		s += fmt.Sprintf(" from %q to", c.expect.value)
	}
	if c.value != "" {
		s += fmt.Sprintf(" %q", c.value)
	}
	return s
}

// reply is an answer of the model.
type reply struct {
	outcome Outcome
	value   string // that a get has found
}

func (r reply) String() string {
	if r.outcome == Found {
		return fmt.Sprintf("%s %q", r.outcome, r.value)
	}
	return string(r.outcome)
}

// step is the specification of a key. Its state is its value, or "" if it has none.
func step(value string, c *call) (string, reply) {
	switch {
	case c.method == kinds.Put:
		return c.value, reply{outcome: Stored}
	case c.method == kinds.CAS && c.expect.value == value:
		return c.value, reply{outcome: Swapped}
	case c.method == kinds.CAS:
		return value, reply{outcome: Mismatch}
	case c.method == kinds.Delete && value == "":
		return "", reply{outcome: WasMissing}
	case c.method == kinds.Delete:
		return "", reply{outcome: Deleted}
	case value == "":
		return "", reply{outcome: NotFound}
	}
	return value, reply{Found, value}
}

// send makes the call. A get also returns the stamp of its value.
func (c *call) send(ctx context.Context, to Client) (_ reply, stamp string, err error) {
	switch c.method {
	case kinds.Put:
		_, err := to.Put(ctx, c.key, []byte(c.value))
		return reply{outcome: Stored}, "", err
	case kinds.CAS:
		_, err := to.CompareAndSwap(ctx, c.key, c.expect.stamp, []byte(c.value))
		if rpc.ClassOf(err) == rpc.ErrStampMismatch {
			return reply{outcome: Mismatch}, "", nil
		}
		return reply{outcome: Swapped}, "", err
	case kinds.Delete:
		existed, err := to.Delete(ctx, c.key)
		if !existed {
			return reply{outcome: WasMissing}, "", err
		}
		return reply{outcome: Deleted}, "", err
	}
	value, stamp, err := to.Get(ctx, c.key)
	if errors.Is(err, rpc.ErrNotFound) {
		return reply{outcome: NotFound}, "", nil
	}
	return reply{Found, string(value)}, stamp, err
}

// History records the calls of several callers. It is safe for concurrent use.
type History struct {
	calls *chainmailtest.History[*call, reply]
	began time.Time

	mu       sync.Mutex
	outcomes map[Outcome]int
}

// New returns an empty history, for keys that have no value yet.
func New(t chainmailtest.TB) *History {
	model := chainmailtest.Model[string, *call, reply]{
		Step:  step,
		Reads: func(c *call) bool { return c.method == kinds.Get },
		Key:   func(c *call) string { return c.key },
	}
	return &History{calls: chainmailtest.NewHistory(t, model), began: time.Now(), outcomes: map[Outcome]int{}}
}

// Elapsed returns the present time as the report of a failure shows it.
func (h *History) Elapsed() time.Duration { return time.Since(h.began).Round(time.Millisecond) }

// Outcomes returns how many calls have had each outcome.
func (h *History) Outcomes() map[Outcome]int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.outcomes)
}

// Check fails the test if the history is not linearizable. A call whose error promises that it was
// not run must never take effect. After any other error, it may take effect at any later time.
func (h *History) Check() { h.calls.Check() }

// Caller makes calls one after the other.
type Caller struct {
	History *History
	ID      int // differs between the callers of a history
	Router  Router
	// NoChangeRouter, if not nil, routes the writes that should change nothing.
	NoChangeRouter Router
	Timeout        time.Duration // of each call

	writes int
}

// Visit reads a key, makes a write that should change nothing, and then changes the key.
func (c *Caller) Visit(key string, rnd *rand.Rand) {
	seen, err := c.do(c.Router, call{key: key, method: kinds.Get})
	if err != nil {
		return // a write could hide what this read would have shown
	}
	remove, put := call{key: key, method: kinds.Delete}, call{key: key, method: kinds.Put}
	create, swap := call{key: key, method: kinds.CAS}, call{key: key, method: kinds.CAS, expect: seen}
	noChange, changes := remove, []call{put, swap}
	if seen.value != "" {
		noChange = create
		changes = append(changes, remove, remove, remove, remove)
	}
	c.do(cmp.Or(c.NoChangeRouter, c.Router), noChange)
	c.do(c.Router, changes[rnd.IntN(len(changes))])
}

// Read reads a key. It shows what has become of the last visit.
func (c *Caller) Read(key string) error {
	_, err := c.do(c.Router, call{key: key, method: kinds.Get})
	return err
}

// do makes a call and records it. It returns what a get has found.
func (c *Caller) do(router Router, q call) (found entry, err error) {
	if q.method == kinds.Put || q.method == kinds.CAS {
		c.writes++
		q.value = fmt.Sprintf("%d.%d", c.ID, c.writes)
	}
	via, client := router.Route()
	q.via = via
	q.began = c.History.Elapsed()
	ctx, done := context.WithTimeout(context.Background(), c.Timeout)
	defer done()
	r, err := c.History.calls.Do(c.ID, &q, func() (r reply, err error) {
		r, found.stamp, err = q.send(ctx, client)
		q.ended = c.History.Elapsed()
		return r, err
	})
	found.value = r.value
	c.History.count(r.outcome, err)
	return found, err
}

func (h *History) count(o Outcome, err error) {
	switch {
	case rpc.ClassOf(err).NoEffect():
		o = NotRun
	case err != nil:
		o = Unknown
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.outcomes[o]++
}
