package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/integration/internal/kvhistory"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/syncx"
	"chainmail/internal/test/testenv"
)

// Callers get, put, delete and compare-and-swap keys over HTTP, while members are suspended, killed,
// wiped and replaced. The history of each key is linearizable.
func TestLinearizableUnderFaults(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	r := newHistoryRun(startCluster(t, 3, defaults(chainmail.StorePebble)))
	r.run(r.suspend)
}

const (
	historyCallers = 16
	visitInterval  = time.Second // of one caller, on average
	historyKeys    = 200
	visitsPerStall = 80 // see aimAt

	// A stall lasts so long that calls are sent again, but ends before their deadline.
	minStall, maxStall = 1300 * time.Millisecond, 2 * time.Second
	historyCallTimeout = 10 * time.Second
	// Every fourth caller has this timeout. It ends during a stall, so some outcomes are unknown.
	shortCallTimeout = time.Second

	stallsPerRun = 12
	// minAnswers is how many calls must have had each of kvhistory.Answers when a run ends.
	minAnswers = 100
	// writesPerFault is how many puts must succeed after a fault, before the next one begins.
	writesPerFault = 3
)

// historyRun injects faults into a cluster of three members, one at a time, while it records a
// history.
type historyRun struct {
	*cluster
	seed    uint64
	rnd     *rand.Rand // for the faults
	history *kvhistory.History
	ring    []*process.Member

	callers    sync.WaitGroup
	lastCaller int // its ID
}

// fault makes a member fail, and ends the failure. It does not wait until the member has recovered.
type fault func(*process.Member)

func newHistoryRun(c *cluster) *historyRun {
	seed := testenv.Seed(c.t)
	return &historyRun{cluster: c, seed: seed, rnd: rand.New(rand.NewPCG(seed, 0)), history: kvhistory.New(c.t),
		ring: slices.Clone(c.members)}
}

// run injects all faults in a random order, and checks the history. Stalls are drawn from those given.
func (r *historyRun) run(stalls ...fault) {
	defer r.history.Check() // also if the cluster does not recover
	ctx, cancel := context.WithCancel(context.Background())
	stop := func() {
		cancel()
		r.callers.Wait()
	}
	defer stop()
	r.startCallers(ctx)
	faults := []fault{r.kill, r.loseDisk, r.duringReplacement(r.loseDisk), r.duringReplacement(r.kill)}
	for i := range stallsPerRun {
		faults = append(faults, stalls[i%len(stalls)])
	}
	r.rnd.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	r.awaitRecovery()
	for _, inject := range faults {
		inject(r.ring[r.rnd.IntN(len(r.ring))])
		r.awaitRecovery()
	}
	for _, o := range kvhistory.Answers {
		r.awaitOutcome(o, minAnswers)
	}
	stop()
	reader, _ := r.newCaller()
	for i := range historyKeys {
		r.until(historyKey(i)+" is read", func(context.Context) (bool, string) {
			err := reader.Read(historyKey(i))
			return err == nil, fmt.Sprint(err)
		})
	}
	r.logf("outcomes: %v", r.history.Outcomes())
}

func historyKey(i int) string { return fmt.Sprint("k", i) }

func (r *historyRun) logf(format string, args ...any) {
	r.t.Helper()
	r.t.Logf("at %s: %s", r.history.Elapsed(), fmt.Sprintf(format, args...))
}

// startCallers starts the callers that run all the time.
func (r *historyRun) startCallers(ctx context.Context) {
	for i := range historyCallers {
		caller, rnd := r.newCaller()
		if i%4 == 0 {
			caller.Timeout = shortCallTimeout
		}
		r.callers.Go(func() {
			for syncx.Sleep(ctx, within(rnd, 2*visitInterval)) {
				caller.Visit(historyKey(rnd.IntN(historyKeys)), rnd)
			}
		})
	}
}

// aimAt starts visits within the time d. Only their writes that should change nothing go through m.
// So many of those are under way when m recovers, and the writes that follow them do not wait for m.
func (r *historyRun) aimAt(m *process.Member, d time.Duration) {
	others, victim := fixedRouter{r.newClient(r.endpointsBut(m)...)}, fixedRouter{r.newClient(m.HTTP)}
	for range visitsPerStall {
		caller, rnd := r.newCaller()
		caller.Router = others
		caller.NoChangeRouter = victim
		r.callers.Go(func() {
			time.Sleep(within(rnd, d))
			caller.Visit(historyKey(rnd.IntN(historyKeys)), rnd)
		})
	}
}

func within(rnd *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(rnd.Int64N(int64(d)))
}

// newCaller returns a caller that uses all members, and its source of random numbers.
func (r *historyRun) newCaller() (*kvhistory.Caller, *rand.Rand) {
	r.lastCaller++
	rnd := rand.New(rand.NewPCG(r.seed, uint64(r.lastCaller)))
	router := randomRouter{all: r.client, own: r.newClient(), rnd: rnd}
	return &kvhistory.Caller{History: r.history, ID: r.lastCaller, Router: router, Timeout: historyCallTimeout}, rnd
}

func (r *historyRun) newClient(endpoints ...string) *api.Client {
	client := r.clientOf(endpoints...)
	r.t.Cleanup(client.Close)
	return client
}

// fixedRouter sends each call with one client.
type fixedRouter struct{ client *api.Client }

func (r fixedRouter) Route() (string, kvhistory.Client) { return r.client.Endpoints()[0], r.client }

// randomRouter sends each call to a random member, and its retries to the others.
type randomRouter struct {
	all *api.Client // has the endpoints of the running members
	own *api.Client
	rnd *rand.Rand
}

func (r randomRouter) Route() (string, kvhistory.Client) {
	urls := r.all.Endpoints()
	r.rnd.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	r.own.SetEndpoints(urls)
	return urls[0], r.own
}

// awaitOutcome waits until n calls have had an outcome.
func (r *historyRun) awaitOutcome(o kvhistory.Outcome, n int) {
	r.t.Helper()
	r.until(fmt.Sprintf("%d calls have the outcome %q", n, o), func(context.Context) (bool, string) {
		all := r.history.Outcomes()
		return all[o] >= n, fmt.Sprint(all)
	})
}

// awaitRecovery waits until each member has its copies and its vote, and writes succeed. Only then
// may another member lose its disk.
func (r *historyRun) awaitRecovery() {
	r.t.Helper()
	r.awaitReady(r.ring...)
	r.awaitVoters(len(r.ring))
	r.awaitOutcome(kvhistory.Stored, r.history.Outcomes()[kvhistory.Stored]+writesPerFault)
}

// stall aims calls at a member whose stall has begun, and waits until that should end.
func (r *historyRun) stall(what string, m *process.Member) {
	d := minStall + within(r.rnd, maxStall-minStall)
	r.logf("%s (%s) is %s for %s", m.ID, m.HTTP, what, d.Round(time.Millisecond))
	r.aimAt(m, d)
	time.Sleep(d) // the fault itself
}

// suspend stops a process, and lets it continue in short runs at first, as on an overloaded host.
// It sends its pending calls again at that time. If it is stopped after it has answered a caller, the
// second attempt arrives after that caller's next write.
func (r *historyRun) suspend(m *process.Member) {
	const runs, maxRun, pause = 12, 8 * time.Millisecond, 50 * time.Millisecond
	r.must(m.Signal(syscall.SIGSTOP))
	r.stall("suspended", m)
	for range runs {
		r.must(m.Signal(syscall.SIGCONT))
		time.Sleep(within(r.rnd, maxRun))
		r.must(m.Signal(syscall.SIGSTOP))
		time.Sleep(pause)
	}
	r.must(m.Signal(syscall.SIGCONT))
}

func (r *historyRun) kill(m *process.Member) {
	r.must(m.Kill())
	d := within(r.rnd, maxStall)
	r.logf("%s (%s) is dead for %s", m.ID, m.HTTP, d.Round(time.Millisecond))
	time.Sleep(d) // the fault itself
	r.must(m.Start())
}

func (r *historyRun) loseDisk(m *process.Member) {
	r.must(m.Kill())
	r.wipe(m)
	r.logf("%s (%s) loses its disk", m.ID, m.HTTP)
	r.must(m.Configure(r.set)) // the members in its old configuration may all have left
	r.must(m.Start())
}

// maxChangeAge is the latest time after the start of a change at which a fault is injected. A quiet
// machine needs about that long for the change.
const maxChangeAge = 300 * time.Millisecond

// duringReplacement returns a fault that injects f while a new member replaces another one.
func (r *historyRun) duringReplacement(f fault) fault {
	return func(m *process.Member) {
		next := (slices.Index(r.ring, m) + 1) % len(r.ring)
		old, joiner := r.ring[next], r.join(1)[0]
		r.ring[next] = joiner
		r.set.Join = append(r.set.Join, joiner.Cluster)
		r.client.SetEndpoints(r.endpoints())
		r.logf("%s (%s) replaces %s", joiner.ID, joiner.HTTP, old.ID)
		change := r.submit(admin.ChangeRequest{Add: []string{joiner.ID}, Remove: []string{old.ID}})
		time.Sleep(within(r.rnd, maxChangeAge)) // chooses the point of the change
		f(m)
		if p := r.awaitChange(change.ID); p.Outcome != membership.Done {
			r.t.Fatalf("change %s is %s, want %s", p.ID, p.Outcome, membership.Done)
		}
		r.awaitExit(old)
	}
}
