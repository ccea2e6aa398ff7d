package engine

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
)

// startProbe starts a member that owns all keys, with a kind "probe" whose handler is f.
func startProbe(t *testing.T, f func(method string) error, edit func(*Config)) *Engine {
	t.Helper()
	e := newGroup().start(t, "a", func(c *Config) {
		hs := kinds.Builtin()
		hs["probe"] = func(_ protocol.Pages, method string, _ []byte) ([]byte, []protocol.Change, error) {
			return nil, nil, f(method)
		}
		c.Runner = Kinds(hs)
		if edit != nil {
			edit(c)
		}
	})
	e.SetPlacement(placement("a"))
	return e
}

// oneWorker is for tests in which all shards must wait for each other, however many processors there are.
func oneWorker(c *Config) { c.Workers = 1 }

func probe(method string) protocol.Request {
	return protocol.Request{Key: protocol.Key{Type: "probe", Name: "k"}, Method: method, ReadLocal: true}
}

func mustAsk(t *testing.T, e *Engine, c protocol.Request) {
	t.Helper()
	ctx, done := context.WithTimeout(context.Background(), 5*time.Second)
	defer done()
	if r, err := e.Ask(ctx, c); err != nil || r.Code != protocol.CodeOK {
		t.Fatalf("%s: %+v %v", c.Method, r, err)
	}
}

// A caller that finds the core idle steps it itself. If the core is busy, the caller does not wait
// for it beyond its deadline.
func TestCallerStepsTheCore(t *testing.T) {
	var mu sync.Mutex
	stacks := map[string]string{}
	e := startProbe(t, func(method string) error {
		mu.Lock()
		defer mu.Unlock()
		stacks[method] = string(debug.Stack())
		return nil
	}, oneWorker)
	mustAsk(t, e, probe("first"))
	helped := func() bool {
		mustAsk(t, e, probe("alone"))
		s := stacks["alone"]
		return strings.Contains(s, ".Ask(") && !strings.Contains(s, ".loop(")
	}
	tries := 0
	for ; tries < 50 && !helped(); tries++ { // the loop may be handling a tick
	}
	if tries == 50 {
		t.Errorf("a caller that is alone leaves its message to the loop:\n%s", stacks["alone"])
	}
	at, goOn := make(chan struct{}), make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() { e.Do(context.Background(), 0, func(*core.Core) { close(at); <-goOn }) })
	<-at
	ctx, done := context.WithTimeout(context.Background(), 10*time.Millisecond)
	defer done()
	if r, err := e.Ask(ctx, probe("late")); err != nil || r.Code != protocol.CodeUnknownOutcome {
		t.Errorf("while the core is at work: %+v %v", r, err)
	}
	close(goOn)
	wg.Wait()
	mustAsk(t, e, probe("last"))
}

// Messages of one caller run in the order in which they were sent, whichever goroutine steps the
// core.
func TestOrderOfOneCaller(t *testing.T) {
	var got []string // used only in the core's turn
	e := startProbe(t, func(method string) error { got = append(got, method); return nil }, nil)
	mustAsk(t, e, probe("start"))
	got = nil
	var want []string
	for i := range 300 {
		m := string(rune('a'+i%26)) + strings.Repeat("x", i%3)
		want = append(want, m)
		if i%4 == 3 {
			mustAsk(t, e, probe(m))
		} else if err := tell(context.Background(), e, probe(m)); err != nil {
			t.Fatal(err)
		}
	}
	mustAsk(t, e, probe("end"))
	e.Do(context.Background(), 0, func(*core.Core) {
		if s := strings.Join(got, " "); s != strings.Join(append(want, "end"), " ") {
			t.Errorf("run as %s", s)
		}
	})
}

// A caller of Tell may hold a lock that a handler needs.
func TestTellUnderALock(t *testing.T) {
	var mu sync.Mutex
	ran := make(chan struct{}, 1)
	e := startProbe(t, func(method string) error {
		mu.Lock()
		defer mu.Unlock()
		if method == "told" {
			ran <- struct{}{}
		}
		return nil
	}, nil)
	mustAsk(t, e, probe("first"))
	mu.Lock()
	if err := tell(context.Background(), e, probe("told")); err != nil {
		t.Error(err)
	}
	mu.Unlock()
	<-ran
}

// A handler may call Tell, even if a caller's goroutine runs the handler.
func TestTellInAHandler(t *testing.T) {
	told := make(chan struct{}, 1)
	var e *Engine
	e = startProbe(t, func(method string) error {
		switch method {
		case "tells":
			return tell(context.Background(), e, probe("told"))
		case "told":
			told <- struct{}{}
		}
		return nil
	}, nil)
	mustAsk(t, e, probe("first"))
	mustAsk(t, e, probe("tells"))
	<-told
}

// stuck is a store that never finishes a write.
type stuck struct{ Store }

func (stuck) Begin(ctx context.Context, _ []protocol.Put, _ *protocol.Placement) (func() error, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// A slow store stops the loop. It does not hold up a caller beyond its deadline, nor a caller
// without one, and Close still returns in time.
func TestCallersOfAStuckStore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := startProbe(t, func(string) error { return nil }, func(c *Config) { c.Store = stuck{newMemory(0)} })
		synctest.Wait()
		e.commits.mu.Lock()
		e.commits.wait.memberWide = make([]core.Effect, maxEffects+1)
		e.commits.mu.Unlock()
		for _, d := range []time.Duration{time.Second, 0, protocol.DefaultTimeout} {
			ctx, want := context.Background(), protocol.DefaultTimeout
			if d > 0 {
				var done context.CancelFunc
				ctx, done = context.WithTimeout(ctx, d)
				defer done()
				want = d
			}
			began := time.Now()
			r, err := e.Ask(ctx, probe("x"))
			if took := time.Since(began); err != nil || r.Code != protocol.CodeUnknownOutcome || took < want ||
				took > want+2*tickEvery+2*expiryScanInterval {
				t.Errorf("a call of %s: %+v %v after %s", want, r, err, took)
			}
		}
		e.commits.mu.Lock()
		e.commits.wait.memberWide = nil
		e.commits.mu.Unlock()
		var wg sync.WaitGroup
		began := time.Now()
		wg.Go(func() {
			if r, err := e.Ask(context.Background(), probe("x")); err != nil || r.Code != protocol.CodeUnknownOutcome ||
				!strings.Contains(r.Text, "closing") {
				t.Errorf("a call at the time of Close: %+v %v", r, err)
			}
		})
		synctest.Wait()
		e.Close()
		wg.Wait()
		if d := time.Since(began); d > time.Second {
			t.Errorf("Close took %s", d)
		}
	})
}

// Few effects with large pages also make the core wait for a slow store.
func TestStoreIsBehindByBytes(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := startProbe(t, func(string) error { return nil }, func(c *Config) { c.Store = stuck{newMemory(0)} })
		queue := func(size int) {
			e.workers[0].lock.Lock()
			defer e.workers[0].lock.Unlock()
			e.workers[0].durable.add(&core.Persist{Puts: []protocol.Put{{Pages: []protocol.Page{{Data: make([]byte, size)}}}}})
			e.commits.take(&e.workers[0].durable)
		}
		const maxBytes = 16 << 20
		e.cfg.Core.Budget.Writes.SetLimit(maxBytes * writeCopies)
		queue(0)
		synctest.Wait() // the committer is writing now, and takes no more
		for size := 0; size < 2*maxBytes; size += 4 << 20 {
			if behind := e.commits.behind(); behind != (size > maxBytes) {
				t.Errorf("behind is %t with %d bytes", behind, size)
			}
			queue(4 << 20)
		}
	})
}

// A core that panics ends the process, whichever goroutine steps it. Otherwise a caller could
// recover from the panic and continue with a broken core.
func TestPanicOfTheCore(t *testing.T) {
	if os.Getenv("CHAINMAIL_PANIC") != "" {
		e := startProbe(t, func(string) error { return nil }, nil)
		mustAsk(t, e, probe("first"))
		defer func() { recover(); select {} }()
		e.workers[0].in.put(item{shards: 1, do: func(*core.Core) { panic("it is broken") }})
		e.workers[0].stepInline()
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run", "^TestPanicOfTheCore$", "-test.timeout", "20s")
	cmd.Env = append(os.Environ(), "CHAINMAIL_PANIC=1")
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "panic: it is broken") {
		t.Errorf("%v\n%s", err, out)
	}
}

// After Flush, no call of a client waits for a tick, however many there are at each worker.
func TestAttendNeedsNoTick(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := startProbe(t, func(string) error { return nil }, func(c *Config) { c.Workers = 4 })
		synctest.Wait()
		for calls := range 20 {
			answers := make(chan protocol.Result, calls)
			for i := range calls {
				c := probe("x")
				c.Key.Name = fmt.Sprint(i)
				if _, err := e.Start(&c, time.Time{}, time.Second, func(r protocol.Result) { answers <- r }); err != nil {
					t.Fatal(err)
				}
			}
			e.Flush()
			if synctest.Wait(); len(answers) != calls {
				t.Fatalf("%d of %d calls are answered", len(answers), calls)
			}
		}
	})
}

// Calls that were queued together still run one after the other. None fills the mailbox of its key,
// and none starts after its deadline.
func TestQueuedCallsRunInTurn(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const calls, inTime = 20, 10
		ran := 0
		e := startProbe(t, func(string) error {
			ran++
			time.Sleep(time.Millisecond)
			return nil
		}, func(c *Config) { c.Core.Limits.Mailbox = 2 })
		mustAsk(t, e, probe("first"))
		synctest.Wait()
		ran = 0
		codes := make(chan protocol.Code, calls)
		for range calls {
			e.Start(new(probe("x")), time.Time{}, inTime*time.Millisecond, func(r protocol.Result) { codes <- r.Code })
		}
		e.Flush()
		for range calls {
			if code := <-codes; code == protocol.CodeOverloaded {
				t.Errorf("a call is answered with %s", code)
			}
		}
		if synctest.Wait(); ran != inTime {
			t.Errorf("%d handlers have run, want %d", ran, inTime)
		}
	})
}

func TestIdleWorkerTicksRarely(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := startProbe(t, func(string) error { return nil }, oneWorker)
		roundsInASecond := func() uint64 {
			before := e.workers[0].rounds.Load()
			time.Sleep(time.Second)
			return e.workers[0].rounds.Load() - before
		}
		for range 2 {
			mustAsk(t, e, probe("wake"))
			busy := roundsInASecond()
			time.Sleep(time.Minute)
			if idle := roundsInASecond(); busy < 99 || idle > 11 {
				t.Errorf("got %d rounds in a second after a call and %d a minute later, want 100 and 10", busy, idle)
			}
		}
	})
}
