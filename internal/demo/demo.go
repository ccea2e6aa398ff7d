// Package demo adds the subcommand "demo" to the command cluster.
//
// The demo runs a cluster on one machine, with each member as a process of the same binary.
// Members are added, removed, killed and restarted while clients write and read, and while
// workflows transfer money. At the end, every key is read back and every balance is checked.
// The package embeds 1.5 MB of sample data.
package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"chainmail/admin"
	"chainmail/cmd/cluster/demo/navaids"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/demo/load"
	"chainmail/internal/process"
	"chainmail/internal/rows"
	"chainmail/internal/syncx"
	bulk "chainmail/internal/transfer"
)

// Options are the settings of the demo.
type Options struct {
	Binary   string
	Members  int
	Input    string // CSV file; "": the embedded one; "-": standard input
	Key      string // key column of Input
	Duration time.Duration
	Store    string
	Keep     bool      // keep the directory with configurations and logs
	Talk     io.Writer // receives progress messages
	TTY      bool
}

const (
	counters        = 2000
	workers         = 8
	requestInterval = 2 * time.Millisecond
	requestTimeout  = time.Minute // a request of the load that gets no answer for this long fails the demo
	stopTimeout     = 5 * time.Second
)

// ErrInput is returned by Run if the input file cannot be read. No member has been started then.
var ErrInput = errors.New("input")

// demo is one run of the demo.
type demo struct {
	opt       Options
	dir       string
	rows      []bulk.Record
	all       []*process.Member // every member that was ever started
	live      []*process.Member // members that should be running
	client    *api.Client
	load      atomic.Pointer[load.Load] // nil before the load starts; other goroutines show its progress
	transfers *transferLoad             // nil before the load starts
	verdict   Verdict
	windows   []*load.Window // latency measurement windows, one for each of verdict.Events
	planned   []*load.Window // the windows of planned events, which should not delay callers
	quiet     []*load.Window // the windows without an event, for comparison
	began     time.Time
	plan      []phase
	phase     atomic.Pointer[running]
	steps     map[string][]string // of the changes that the demo has submitted, by their ID
	moved     moved
	watchdog  *watchdog
}

// Run runs the demo. The verdict is complete only if the error is nil.
func Run(ctx context.Context, opt Options) (Verdict, error) {
	d := &demo{opt: opt, began: time.Now(), steps: map[string][]string{}}
	d.verdict.Errors = map[string]int64{}
	d.verdict.Events = []Event{}
	if err := d.input(); err != nil {
		return d.verdict, fmt.Errorf("%w: %w", ErrInput, err)
	}
	var err error
	d.dir, err = os.MkdirTemp("", "cluster-demo-")
	if err != nil {
		return d.verdict, err
	}
	defer d.cleanUp()
	ctx, done := context.WithTimeout(ctx, noTimeout) // the API client retries only if there is a deadline
	defer done()
	ctx, d.watchdog = startWatchdog(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { d.show(ctx) })
	wg.Go(func() { d.watchHandoff(ctx) })
	err = d.run(ctx)
	if err != nil && context.Cause(ctx) == errStalled {
		err = fmt.Errorf("%w: %v", errStalled, err) // %v, because callers take context.Canceled for Ctrl-C
	}
	d.watchdog.stop()
	wg.Wait()
	if l := d.load.Load(); l != nil {
		l.Stop()
		d.transfers.Stop()
	}
	d.verdict.Seconds = time.Since(d.began).Seconds()
	if err != nil {
		return d.verdict, d.annotate(err)
	}
	d.verdict.judge(len(d.rows))
	return d.verdict, nil
}

// annotate adds the current phase and the log directory to err, and keeps that directory from
// being deleted.
func (d *demo) annotate(err error) error {
	if errors.Is(err, context.Canceled) {
		return err
	}
	d.opt.Keep = true
	return fmt.Errorf("%s: %w; the members' logs are in %s", d.phase.Load().name, err, d.dir)
}

func (d *demo) cleanUp() {
	var wg sync.WaitGroup
	for _, m := range d.all {
		wg.Go(func() { m.Stop(stopTimeout) })
	}
	wg.Wait()
	if d.client != nil {
		d.client.Close()
	}
	if d.opt.Keep {
		fmt.Fprintf(d.opt.Talk, "configurations and logs: %s\n", d.dir)
		return
	}
	os.RemoveAll(d.dir)
}

func (d *demo) input() error {
	src, name := io.Reader(bytes.NewReader(navaids.CSV)), "navaids.csv"
	if d.opt.Input == "-" {
		src = os.Stdin
		name = "standard input"
	} else if d.opt.Input != "" {
		f, err := os.Open(d.opt.Input)
		if err != nil {
			return err
		}
		defer f.Close()
		src = f
		name = filepath.Base(d.opt.Input)
	}
	all, notes, err := rows.Read(src, name, d.opt.Key)
	d.rows = all
	for _, note := range notes {
		fmt.Fprintf(d.opt.Talk, "%s: %s\n", name, note)
	}
	return err
}

// run runs the phases of the demo.
func (d *demo) run(ctx context.Context) error {
	n := d.opt.Members
	last := fmt.Sprintf("m%d", n+1)
	steps := []struct {
		phase
		do func(ctx context.Context) error
	}{
		{phase{"start members", 1}, func(ctx context.Context) error { return d.start(ctx, n) }},
		{phase{"import rows", 10}, d.importRows},
		{phase{"start callers and workflows", 2}, d.startLoad},
		// Two more will go, and three replicas must remain.
		{phase{"add three members and remove one", 16}, func(ctx context.Context) error { return d.replace(ctx, "replace", "m1", 3) }},
		// The ring now has more members than replicas, so the new member inherits the tokens of the old one.
		{phase{"swap m2 for a new member", 4}, func(ctx context.Context) error { return d.replace(ctx, "swap m2", "m2", 1) }},
		{phase{"restart every member", 12}, d.restartAll},
		{phase{"kill the leader and start it again", 4}, d.killLeader},
		{phase{"kill m3 and remove it", 6}, func(ctx context.Context) error { return d.removeDead(ctx, "m3") }},
		{phase{last + " leaves", 4}, func(ctx context.Context) error { return d.leave(ctx, last) }},
		{phase{"keep the load running", 1}, d.keepLoad},
		{phase{"read everything back", 8}, d.verify},
		{phase{"check the cluster's health", 1}, d.awaitHealth},
	}
	d.plan = make([]phase, 0, len(steps))
	for _, s := range steps {
		d.plan = append(d.plan, s.phase)
	}
	for i, s := range steps {
		d.enter(i)
		if err := s.do(ctx); err != nil {
			return err
		}
	}
	return nil
}

// start starts the first members and forms the cluster.
func (d *demo) start(ctx context.Context, n int) error {
	voters := map[string]string{}
	for range n {
		m, err := d.startMember(ctx, nil)
		if err != nil {
			return err
		}
		voters[m.ID] = m.Cluster
	}
	d.client = api.NewClient(d.endpoints(), "", nil)
	q := api.BootstrapRequest{Voters: voters, IfNeeded: true}
	if _, err := api.Bootstrap.Idempotent().Call(ctx, d.client, q); err != nil {
		return err
	}
	for _, m := range d.all {
		if err := d.ready(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

// startMember starts a new member that joins through the given cluster addresses.
func (d *demo) startMember(ctx context.Context, join []string) (*process.Member, error) {
	id := fmt.Sprintf("m%d", len(d.all)+1)
	settings := process.Settings{Command: []string{"demo"}, Defaults: true, Store: d.opt.Store, Join: join}
	m, err := process.New(d.opt.Binary, d.dir, id, settings)
	if err != nil {
		return nil, err
	}
	d.all = append(d.all, m)
	d.live = append(d.live, m)
	if err := m.Start(); err != nil {
		return nil, err
	}
	return m, d.awaitStatus(ctx, m, "answers", func(api.Status) bool { return true })
}

func (d *demo) endpoints() (out []string) {
	for _, m := range d.live {
		out = append(out, m.HTTP)
	}
	return out
}

const pollInterval = 30 * time.Millisecond

// until calls f repeatedly until it returns true, or ctx ends.
func (d *demo) until(ctx context.Context, what string, f func() bool) error {
	for !f() {
		if !syncx.Sleep(ctx, pollInterval) {
			return fmt.Errorf("waiting until %s: %w", what, ctx.Err())
		}
	}
	d.watchdog.reset()
	return nil
}

// ready waits until a member serves and has filled its ranges.
func (d *demo) ready(ctx context.Context, m *process.Member) error {
	return d.awaitStatus(ctx, m, "is ready", func(s api.Status) bool { return s.Ready && len(s.Refilling)+len(s.Down) == 0 })
}

// awaitStatus waits until ok accepts the status of a member. It fails if the member exits.
func (d *demo) awaitStatus(ctx context.Context, m *process.Member, what string, ok func(api.Status) bool) error {
	c := api.NewClient([]string{m.HTTP}, "", nil)
	c.FailFast = true
	defer c.Close()
	err := d.until(ctx, m.ID+" "+what, func() bool {
		s, err := api.GetLocalStatus.Call(ctx, c, nil)
		return err == nil && ok(s) || !m.Running()
	})
	if !m.Running() {
		return fmt.Errorf("member %s has exited: %s", m.ID, m.Tail(3))
	}
	return err
}

func (d *demo) importRows(ctx context.Context) error {
	for {
		n, err := bulk.PutValues(ctx, d.client, d.rows, noTimeout, d.progressOf(len(d.rows), "rows"))
		d.verdict.Imported = n
		// A long stall of the machine makes a batch expire. Nobody else writes yet, so start over.
		if p, ok := errors.AsType[*api.Problem](err); !ok || !p.Expired {
			return err
		}
	}
}

func (d *demo) startLoad(ctx context.Context) error {
	d.transfers = startTransfers(ctx, d.client)
	d.load.Store(load.Start(ctx, load.Config{Endpoints: d.endpoints(), Counters: counters, Rows: d.rows,
		Writers: workers, Readers: workers, Interval: requestInterval, Deadline: requestTimeout, Seed: 1}))
	if err := d.waitRequests(ctx, 300); err != nil { // the first requests open connections
		return err
	}
	return d.measureQuiet(ctx, 700)
}

// measureQuiet measures the callers' latency in n requests without an event.
func (d *demo) measureQuiet(ctx context.Context, n int64) error {
	d.quiet = append(d.quiet, d.load.Load().Open())
	defer d.load.Load().Shut()
	return d.waitRequests(ctx, n)
}

// waitRequests waits until n more requests of the load have succeeded.
func (d *demo) waitRequests(ctx context.Context, n int64) error {
	l := d.load.Load()
	for want := l.Succeeded() + n; l.Succeeded() < want; {
		before := l.Succeeded()
		if err := d.until(ctx, "a request succeeds", func() bool { return l.Succeeded() > before }); err != nil {
			return err
		}
	}
	return nil
}

// replace adds n members and removes one in one change, as an event of the given kind.
func (d *demo) replace(ctx context.Context, kind, gone string, n int) error {
	var add []string
	for range n {
		m, err := d.startMember(ctx, clusterAddrs(d.live))
		if err != nil {
			return err
		}
		add = append(add, m.ID)
	}
	return d.event(ctx, kind, true, func(ctx context.Context) (string, error) {
		id, err := d.change(ctx, admin.ChangeRequest{Add: add, Remove: []string{gone}, By: "demo"})
		if err != nil {
			return id, err
		}
		return id, d.ended(ctx, gone)
	})
}

func clusterAddrs(ms []*process.Member) (out []string) {
	for _, m := range ms {
		out = append(out, m.Cluster)
	}
	return out
}

// event measures one disruption of the cluster for the verdict: its duration, the data moved and
// the callers' latency. The function do changes the membership or restarts a member, and returns
// the ID of its change, if any. planned is true if callers should not be delayed, unlike in a
// crash.
func (d *demo) event(ctx context.Context, kind string, planned bool, do func(ctx context.Context) (id string, err error)) error {
	d.sampleMoved(ctx)
	before, began := d.moved.sum(), time.Now()
	w := d.load.Load().Open()
	if planned {
		d.planned = append(d.planned, w)
	}
	id, err := do(ctx)
	took := time.Since(began)
	if err == nil { // keep measuring: a restarted member takes its keys back only once it is ready
		err = d.waitRequests(ctx, 300)
	}
	d.load.Load().Shut()
	if err != nil {
		return fmt.Errorf("%s: %w", kind, err)
	}
	d.sampleMoved(ctx)
	after := d.moved.sum()
	d.windows = append(d.windows, w)
	d.verdict.Events = append(d.verdict.Events,
		Event{ID: id, Kind: kind, Steps: d.steps[id], Seconds: took.Seconds(), Keys: after[0] - before[0], Bytes: after[1] - before[1]})
	return nil
}

// change submits a change, notes its steps, and waits until it is done.
func (d *demo) change(ctx context.Context, q admin.ChangeRequest) (id string, err error) {
	plan, err := api.PlanChange.Call(ctx, d.client, q)
	if err != nil {
		return "", err
	}
	ch, err := d.client.Submit(ctx, q)
	if err != nil {
		return "", err
	}
	for _, s := range plan.Steps {
		d.steps[ch.ID] = append(d.steps[ch.ID], s.Step)
	}
	return ch.ID, d.follow(ctx, ch.ID)
}

// follow waits until a membership change has ended, and shows its progress. It fails unless the
// change was completed.
func (d *demo) follow(ctx context.Context, id string) error {
	var last admin.ChangeProgress
	err := d.until(ctx, "change "+id+" ends", func() bool {
		p, err := d.client.Progress(ctx, id)
		if err != nil {
			return false
		}
		d.phase.Load().note.Store(progressNote(p))
		if p.StepDone != last.StepDone || p.Stage != last.Stage {
			d.watchdog.reset()
		}
		last = p
		return p.Goal.Outcome != membership.Running
	})
	if err == nil && last.Goal.Outcome != membership.Done {
		err = errors.New(last.Goal.Why)
	}
	return err
}

func progressNote(p admin.ChangeProgress) string {
	if p.Outcome != membership.Running {
		return ""
	}
	s := fmt.Sprintf("step %d of %d %s %s", p.StepDone+1, p.Steps, p.Step, p.Stage)
	if len(p.Waiting) > 0 {
		s += ", " + p.Waiting[0].Cause()
	}
	return s
}

// ended waits for the process of a removed member to exit, and fails if it exits with an error.
func (d *demo) ended(ctx context.Context, id string) error {
	m := d.member(id)
	d.untrack(m)
	return m.Wait(ctx)
}

// untrack removes a member from the list of those that should be running.
func (d *demo) untrack(m *process.Member) {
	d.live = slices.DeleteFunc(slices.Clone(d.live), func(x *process.Member) bool { return x == m })
	d.client.SetEndpoints(d.endpoints())
}

func (d *demo) member(id string) *process.Member {
	for _, m := range d.all {
		if m.ID == id {
			return m
		}
	}
	panic("no member " + id)
}

// restartAll performs a rolling restart, as an upgrade does: each member is stopped with SIGTERM
// and started again with the same data directory.
func (d *demo) restartAll(ctx context.Context) error {
	for _, m := range d.live {
		d.phase.Load().note.Store(m.ID)
		err := d.event(ctx, "restart "+m.ID, true, func(ctx context.Context) (string, error) {
			if err := m.Signal(syscall.SIGTERM); err != nil {
				return "", err
			}
			if err := m.Wait(ctx); err != nil {
				return "", err
			}
			return "", d.startAgain(ctx, m)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// startAgain starts a member whose process has ended, and waits until it is ready.
func (d *demo) startAgain(ctx context.Context, m *process.Member) error {
	d.moved.lost(m.ID)
	if err := m.Start(); err != nil {
		return err
	}
	return d.ready(ctx, m)
}

// killLeader kills the process of the Raft leader, and starts it again after a while.
func (d *demo) killLeader(ctx context.Context) error {
	id, err := d.leader(ctx)
	if err != nil {
		return err
	}
	m := d.member(id)
	return d.event(ctx, "kill leader "+id, false, func(ctx context.Context) (string, error) {
		if err := m.Kill(); err != nil {
			return "", err
		}
		if err := d.waitRequests(ctx, 1000); err != nil {
			return "", err
		}
		return "", d.startAgain(ctx, m)
	})
}

func (d *demo) leader(ctx context.Context) (id string, err error) {
	err = d.until(ctx, "Raft has a leader", func() bool {
		s, err := api.GetLocalStatus.Call(ctx, d.client, nil)
		id = s.Leader
		return err == nil && id != ""
	})
	return id, err
}

// removeDead kills a member permanently, and removes it from the ring.
func (d *demo) removeDead(ctx context.Context, id string) error {
	m := d.member(id)
	return d.event(ctx, "remove dead "+id, false, func(ctx context.Context) (string, error) {
		if err := m.Kill(); err != nil {
			return "", err
		}
		d.moved.lost(id)
		d.untrack(m)
		err := d.until(ctx, id+" is seen to be down", func() bool {
			p, err := api.GetPlacement.Call(ctx, d.client, nil)
			x, ok := p.Member(id)
			return err == nil && ok && x.Down
		})
		if err != nil {
			return "", err
		}
		return d.change(ctx, admin.ChangeRequest{Remove: []string{id}, By: "demo"})
	})
}

// leave asks a member to leave. The member submits the change itself, hands over its keys and
// exits.
func (d *demo) leave(ctx context.Context, id string) error {
	m := d.member(id)
	return d.event(ctx, "leave "+id, true, func(ctx context.Context) (string, error) {
		c := api.NewClient([]string{m.HTTP}, "", nil)
		defer c.Close()
		if _, err := api.Leave.Call(ctx, c, nil); err != nil {
			return "", err
		}
		if err := d.ended(ctx, id); err != nil {
			return "", err
		}
		p, err := api.GetPlacement.Call(ctx, d.client, nil)
		if err != nil {
			return "", err
		}
		for _, h := range slices.Backward(p.History) {
			if slices.Contains(h.Remove, id) {
				return h.ID, d.follow(ctx, h.ID)
			}
		}
		return "", fmt.Errorf("member %s ended without a change that removes it", id)
	})
}

// keepLoad keeps the load running until the requested duration is over.
func (d *demo) keepLoad(ctx context.Context) error {
	for {
		err := d.measureQuiet(ctx, 1000)
		if err != nil || time.Since(d.began) >= d.opt.Duration {
			return err
		}
	}
}

func (d *demo) verify(ctx context.Context) error {
	d.load.Load().Stop()
	d.transfers.Stop()
	r, err := d.load.Load().Verify(ctx, d.endpoints(), d.progressOf(counters+len(d.rows), "keys"))
	if err != nil {
		return err
	}
	d.verdict.Transfers, err = d.transfers.Verify(ctx, d.watchdog.reset)
	if err != nil {
		return err
	}
	d.verdict.Report, d.verdict.Pause = r, load.PausesOf(d.planned...)
	d.verdict.Quiet = load.PausesOf(d.quiet...)
	for i, w := range d.windows {
		d.verdict.Events[i].Waited = load.PausesOf(w)
	}
	return nil
}

// awaitHealth waits until "cluster status" would report no problem, and notes the members of the ring.
func (d *demo) awaitHealth(ctx context.Context) error {
	isProblem := func(p api.StatusProblem) bool { return !p.IsNotice() }
	return d.until(ctx, "the cluster is healthy", func() bool {
		s, err := api.GetStatus.Call(ctx, d.client, nil)
		if err != nil {
			return false
		}
		if i := slices.IndexFunc(s.Problems, isProblem); i >= 0 {
			d.phase.Load().note.Store(s.Problems[i].Text)
			return false
		}
		d.verdict.Members = s.Ring
		return s.Ready && s.Up == s.Members
	})
}
