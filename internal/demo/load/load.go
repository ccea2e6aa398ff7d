// Package load is a load generator that checks the cluster's replies. No acknowledged write may be
// lost. A counter's value must lie between the numbers of acknowledged and attempted increments. A
// read must not be older than a write that was acknowledged before the read began. Each row has
// one writer at a time. After a write with an unknown outcome, the row is not written again.
package load

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/internal/api"
	"chainmail/internal/syncx"
	"chainmail/internal/transfer"
	"chainmail/rpc"
)

// Config configures a load generator.
type Config struct {
	Endpoints []string
	Transport *http.Transport // each worker gets a copy; nil: HTTP without TLS
	Token     string
	Counters  int
	Rows      []transfer.Record // rows that were imported before; may be nil
	Writers   int
	Readers   int
	Interval  time.Duration // time between two requests of a worker
	Deadline  time.Duration // of a request; default 5 s
	Seed      uint64
	// IsBalanced says that Endpoints are load balancers, which the members' addresses must not replace.
	IsBalanced bool
}

const (
	defaultDeadline = 5 * time.Second
	refreshInterval = 200 * time.Millisecond
	maxExamples     = 20
)

// Load is a running load generator.
type Load struct {
	cfg      Config
	clients  []*api.Client
	counters []counter
	rows     []row
	requests context.Context // parent of each request; Stop does not end it
	ctx      context.Context
	stop     context.CancelFunc
	wg       sync.WaitGroup

	ops, reads atomic.Int64
	window     atomic.Pointer[Window]

	mu     sync.Mutex
	report Report
}

// counter tracks the acknowledged and the attempted increments of one counter. Its value must lie
// between the two.
type counter struct{ acked, tried atomic.Int64 }

// row tracks the writes to one kv key of the test data, so that reads can be checked. Writes are
// numbered; it holds the last acknowledged and attempted ones, and one with an unknown outcome.
type row struct {
	key            string
	fields         map[string]string
	acked, unknown atomic.Int64
	tried          atomic.Int64
}

// Report is the result of a load run.
type Report struct {
	Acknowledged int64            `json:"acknowledged"`
	Lost         int64            `json:"lost"`
	WrongReads   int64            `json:"wrong_reads"`
	Unanswered   int64            `json:"unanswered"`
	Errors       map[string]int64 `json:"errors"`   // by code
	Examples     []string         `json:"examples"` // of errors and wrong reads
	Reads        int64            `json:"reads"`
	Verified     int              `json:"verified_rows"`
}

func (c Config) client() *api.Client {
	return api.NewClient(c.Endpoints, c.Token, cmp.Or(c.Transport, &http.Transport{}).Clone())
}

// Start starts the workers of a load generator. They run until Stop is called. The end of ctx
// also stops them, and cancels their requests.
func Start(ctx context.Context, cfg Config) *Load {
	cfg.Deadline = cmp.Or(cfg.Deadline, defaultDeadline)
	l := &Load{cfg: cfg, counters: make([]counter, cfg.Counters), rows: make([]row, len(cfg.Rows)),
		report: Report{Errors: map[string]int64{}, Examples: []string{}}}
	l.requests = ctx
	l.ctx, l.stop = context.WithCancel(ctx)
	for i, r := range cfg.Rows {
		l.rows[i].key = r.Key
		if err := json.Unmarshal(r.Value, &l.rows[i].fields); err != nil {
			panic(fmt.Sprintf("row of line %d is not what package rows makes: %v", r.Line, err))
		}
	}
	for range cfg.Writers + cfg.Readers {
		l.clients = append(l.clients, cfg.client())
	}
	l.spread(cfg.Endpoints)
	if !cfg.IsBalanced {
		l.wg.Go(l.refresh)
	}
	l.wg.Go(l.watchThread)
	l.wg.Go(l.watchDisk)
	for i, c := range l.clients {
		rng := rand.New(rand.NewPCG(cfg.Seed, uint64(i)))
		l.wg.Go(func() { l.work(c, rng, i) })
	}
	return l
}

// spread distributes the load over the members, by giving each worker's client the endpoints in a
// rotated order.
func (l *Load) spread(endpoints []string) {
	for i, c := range l.clients {
		k := i % len(endpoints)
		c.SetEndpoints(slices.Concat(endpoints[k:], endpoints[:k]))
	}
}

// refresh updates the endpoints when the members change.
func (l *Load) refresh() {
	c := l.cfg.client()
	defer c.Close()
	var last string
	for l.ctx.Err() == nil {
		ctx, done := context.WithTimeout(l.ctx, time.Second)
		err := c.Refresh(ctx)
		done()
		if now := c.Endpoints(); err == nil && fmt.Sprint(now) != last {
			last = fmt.Sprint(now)
			l.spread(now)
		}
		l.sleep(refreshInterval)
	}
}

func (l *Load) work(c *api.Client, rng *rand.Rand, worker int) {
	defer c.Close()
	writes := worker < l.cfg.Writers
	for l.ctx.Err() == nil {
		k := rng.IntN(len(l.counters) + len(l.rows))
		began, window := time.Now(), l.window.Load()
		switch {
		case k < len(l.counters) && writes:
			l.add(c, k)
		case k < len(l.counters):
			l.count(c, k)
		case writes:
			k -= (k - len(l.counters)) % l.cfg.Writers // this writer's own rows
			k += worker
			if k < len(l.counters)+len(l.rows) {
				l.write(c, k-len(l.counters))
			}
		default:
			l.read(c, k-len(l.counters))
		}
		// The writer's row may lie beyond the last one, and note uses k as an index.
		k = min(k, len(l.counters)+len(l.rows)-1)
		l.note(window, k, time.Since(began))
		l.ops.Add(1)
		if l.cfg.Interval > 0 {
			l.sleep(l.cfg.Interval)
		}
	}
}

// sleep waits for d, or until Stop is called.
func (l *Load) sleep(d time.Duration) { syncx.Sleep(l.ctx, d) }

// Ops returns the number of completed requests, including failed ones.
func (l *Load) Ops() int64 { return l.ops.Load() }

// Succeeded returns the number of requests that were answered without an error.
func (l *Load) Succeeded() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.report.Acknowledged + l.reads.Load()
}

// Errors returns the number of failed requests.
func (l *Load) Errors() (n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, k := range l.report.Errors {
		n += k
	}
	return n
}

func (l *Load) deadline() (context.Context, context.CancelFunc) {
	return context.WithTimeout(l.requests, l.cfg.Deadline)
}

func counterKey(k int) string { return fmt.Sprintf("counter-%04d", k) }

func (l *Load) add(c *api.Client, k int) {
	x := &l.counters[k]
	before := x.acked.Load()
	x.tried.Add(1)
	ctx, done := l.deadline()
	defer done()
	sum, err := c.Add(ctx, counterKey(k), 1)
	if err != nil {
		if l.failed("add "+counterKey(k), err) {
			x.tried.Add(-1)
		}
		return
	}
	if maximum := x.tried.Load(); sum <= before || sum > maximum {
		l.wrong("add %s returned %d, want %d to %d", counterKey(k), sum, before+1, maximum)
	}
	x.acked.Add(1)
	l.acknowledged()
}

func (l *Load) count(c *api.Client, k int) {
	x := &l.counters[k]
	before := x.acked.Load()
	ctx, done := l.deadline()
	defer done()
	sum, err := c.Count(ctx, counterKey(k))
	if err != nil {
		l.failed("get "+counterKey(k), err)
		return
	}
	l.reads.Add(1)
	if maximum := x.tried.Load(); sum < before || sum > maximum {
		l.wrong("get %s returned %d, want %d to %d", counterKey(k), sum, before, maximum)
	}
}

// revField is the JSON field in which writers store a row's revision, so that readers can detect
// stale or lost writes.
const revField = "_revision"

func (l *Load) write(c *api.Client, k int) {
	x := &l.rows[k]
	if x.unknown.Load() != 0 {
		return
	}
	next := x.acked.Load() + 1
	x.tried.Store(next)
	ctx, done := l.deadline()
	defer done()
	_, err := c.Put(ctx, x.key, x.value(next))
	switch {
	case err == nil:
		x.acked.Store(next)
		l.acknowledged()
	case l.failed("put "+x.key, err):
		x.tried.Store(next - 1)
	default:
		x.unknown.Store(next)
	}
}

func (x *row) value(rev int64) []byte {
	fields := make(map[string]string, len(x.fields)+1)
	maps.Copy(fields, x.fields)
	fields[revField] = fmt.Sprint(rev)
	b, err := json.Marshal(fields)
	if err != nil {
		panic(err) // strings can always be encoded
	}
	return b
}

func (l *Load) read(c *api.Client, k int) {
	x := &l.rows[k]
	before := x.acked.Load()
	ctx, done := l.deadline()
	defer done()
	b, _, err := c.Get(ctx, x.key)
	if errors.Is(err, rpc.ErrNotFound) {
		l.wrong("get %s: not found", x.key)
		return
	}
	if err != nil {
		l.failed("get "+x.key, err)
		return
	}
	l.reads.Add(1)
	if text := x.check(b, before); text != "" {
		l.wrong("get %s: %s", x.key, text)
	}
}

// check verifies b, a value read for the row, and returns what is wrong with it, or "". Its
// revision must be at least the one that was acknowledged before the read began.
func (x *row) check(b []byte, before int64) string {
	var got map[string]string
	if err := json.Unmarshal(b, &got); err != nil {
		return fmt.Sprintf("%.60q is not a row: %v", b, err)
	}
	rev := int64(0)
	if text, ok := got[revField]; ok {
		if _, err := fmt.Sscan(text, &rev); err != nil {
			return fmt.Sprintf("revision %q", text)
		}
		delete(got, revField)
	}
	if len(got) != len(x.fields) {
		return fmt.Sprintf("%d fields, not %d", len(got), len(x.fields))
	}
	for k, v := range x.fields {
		if got[k] != v {
			return fmt.Sprintf("field %s is %q, not %q", k, got[k], v)
		}
	}
	if maximum := x.tried.Load(); rev < before || rev > maximum {
		return fmt.Sprintf("revision %d, want %d to %d", rev, before, maximum)
	}
	return ""
}

func (l *Load) acknowledged() {
	l.mu.Lock()
	l.report.Acknowledged++
	l.mu.Unlock()
}

func (l *Load) example(format string, args ...any) {
	if len(l.report.Examples) < maxExamples {
		l.report.Examples = append(l.report.Examples, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
	}
}

func (l *Load) wrong(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.report.WrongReads++
	l.example(format, args...)
}

// failed records an error, and reports whether the request was certainly not run.
func (l *Load) failed(what string, err error) (notRun bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var p *api.Problem
	code := "no-endpoint"
	if errors.As(err, &p) {
		code = p.Code
	} else if !errors.Is(err, api.ErrNoEndpoint) {
		code = "unknown"
	}
	if p != nil && p.Silent {
		l.report.Unanswered++
	}
	l.report.Errors[code]++
	l.example("%s: %v", what, err)
	return errors.Is(err, api.ErrNoEndpoint) || p != nil && !p.UnknownOutcome
}
