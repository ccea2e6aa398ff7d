package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/engine/core"
	"chainmail/engine/wire"
	"chainmail/internal/calls"
	"chainmail/internal/remote"
	"chainmail/transport"
)

const (
	// followWait is how long a member may take to say whether there is a newer placement. Then
	// another member is asked.
	followWait = remote.Wait + time.Second
	// seedWait is how long Dial waits for one member before it also asks the next one. A member
	// that is well usually answers sooner.
	seedWait = 250 * time.Millisecond
	// The pauses after a member could not be reached, or none has taken a message.
	firstPause    = 10 * time.Millisecond
	maxRetryPause = 500 * time.Millisecond
)

// members carries messages to the members of a cluster. It follows the placement, which says where
// each key is.
//
//	goroutine  started by  ended by
//	a request  askSeeds    its answer, or that of another member
//	follow, 2  find        close
//	catchUp    find        close
//	await      avoid       an answer of the member, or close
type members struct {
	name  string
	token []byte // what each request begins with
	run   uint64 // random number of this run, in place of an incarnation
	began time.Time
	seeds []string
	want  string // Config.ClusterID
	t     *transport.Transport
	ctx   context.Context // ends with close
	stop  context.CancelFunc
	wg    sync.WaitGroup
	id    atomic.Uint64 // of the last message

	lookupHost func(ctx context.Context, host string) ([]string, error)

	view  atomic.Pointer[view] // nil until find has returned
	newer chan hint            // capacity 1: one hint is enough, because the next answer brings another

	anyAvoided atomic.Bool // saves most calls the lock

	mu      sync.Mutex
	avoided map[string]bool // members that do not answer; others are asked instead
}

// hint names a member that has a newer placement.
type hint struct {
	member  string
	version uint64
}

// connect returns the connections of a client. They are opened when they are needed.
func connect(name string, cfg Config, tc transport.Config) (*members, error) {
	m := &members{name: name, token: remote.AppendToken(nil, cfg.Token), run: rand.Uint64(), began: time.Now(),
		seeds: cfg.Members, want: cfg.ClusterID, newer: make(chan hint, 1), avoided: map[string]bool{}}
	m.lookupHost = net.DefaultResolver.LookupHost
	if cfg.Dial != nil { // its names need not be those of DNS
		m.lookupHost = func(context.Context, string) ([]string, error) { return nil, nil }
	}
	m.ctx, m.stop = context.WithCancel(context.Background())
	tc.Identity = m.identity
	var err error
	m.t, err = transport.New(tc)
	return m, err
}

// now returns the time on the clock that this client shows to members. They use it only to find out
// how long a message was on its way.
func (m *members) now() core.Time { return core.Time(time.Since(m.began)) }

func (m *members) identity() transport.Identity {
	id := transport.Identity{ClusterID: m.want, Member: m.name, Incarnation: m.run, Start: m.run, Clock: uint64(m.now())}
	if v := m.view.Load(); v != nil {
		id.ClusterID = v.ClusterID
	}
	return id
}

func (m *members) close() error {
	m.mu.Lock() // avoid starts no more goroutines afterwards
	m.stop()
	m.mu.Unlock()
	err := m.t.Close()
	m.wg.Wait()
	return err
}

func (m *members) placement() *membership.Placement { return m.view.Load().Placement }

// find asks the members of the configuration for the placement until one of them answers, or all
// refuse this client.
func (m *members) find(ctx context.Context) error {
	for pause := firstPause; ; pause = min(2*pause, maxRetryPause) {
		refusals, last := m.askSeeds(ctx)
		if m.view.Load() != nil {
			if err := m.checkOneCluster(ctx); err != nil {
				return err
			}
			at := rand.IntN(1 << 20) // not all clients ask the same member
			m.wg.Go(func() { m.follow(at) })
			m.wg.Go(func() { m.follow(at + 1) })
			m.wg.Go(m.catchUp)
			return nil
		}
		if refusals == len(m.seeds) {
			return last
		}
		select {
		case <-ctx.Done():
			return cmp.Or(last, context.Cause(ctx))
		case <-time.After(pause):
		}
	}
}

// checkOneCluster returns an error if a member of the configuration belongs to another cluster than
// the one that has answered first, and the configuration does not say which one is right.
func (m *members) checkOneCluster(ctx context.Context) error {
	if m.want != "" {
		return nil
	}
	ctx, done := context.WithTimeout(ctx, seedWait)
	defer done()
	addrs := m.resolveSeeds(ctx)
	if len(addrs) == 1 {
		return nil
	}
	var wg sync.WaitGroup
	for _, addr := range addrs {
		wg.Go(func() { m.fetchAfter(ctx, remote.Seen{}, "", addr) }) // the transport records the conflicts
	}
	wg.Wait()
	if others := m.t.Conflicts(); len(others) > 0 {
		return fmt.Errorf("several clusters answer: %w; correct Config.Members, or set Config.ClusterID", others[0])
	}
	return nil
}

// resolveSeeds returns all addresses behind the names of the configuration. A name that cannot be
// looked up stays as it is.
func (m *members) resolveSeeds(ctx context.Context) (addrs []string) {
	for _, seed := range m.seeds {
		host, port, _ := net.SplitHostPort(seed)
		ips, _ := m.lookupHost(ctx, host)
		if len(ips) < 2 {
			addrs = append(addrs, seed)
			continue
		}
		for _, ip := range ips {
			addrs = append(addrs, net.JoinHostPort(ip, port))
		}
	}
	return addrs
}

// askSeeds asks the members of the configuration in their order, until one sends the placement.
// After seedWait it also asks the next one, so that silent members do not use up the time of ctx.
// It returns how many members have refused this client, and the last error.
func (m *members) askSeeds(ctx context.Context) (refusals int, last error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, addr := range m.seeds {
		ended := make(chan struct{})
		wg.Go(func() {
			defer close(ended)
			err := m.fetchAfter(ctx, remote.Seen{}, "", addr)
			if err == nil {
				stop()
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if transport.Lasting(err) || errors.Is(err, &transport.RemoteError{Code: transport.ClientBad}) { // such as a token that is not valid
				refusals++
			}
			if last == nil || ctx.Err() == nil { // the end of ctx explains nothing
				last = err
			}
		})
		select {
		case <-ended:
		case <-time.After(seedWait):
		}
		if ctx.Err() != nil {
			break
		}
	}
	wg.Wait()
	return refusals, last
}

// fetch asks a member for a newer placement, and waits a while for one. member may be "" if only
// the address is known.
func (m *members) fetch(ctx context.Context, member, addr string) error {
	var seen remote.Seen
	if v := m.view.Load(); v != nil {
		seen = v.seen
	}
	return m.fetchAfter(ctx, seen, member, addr)
}

func (m *members) fetchAfter(ctx context.Context, seen remote.Seen, member, addr string) error {
	ctx, done := context.WithTimeout(ctx, followWait)
	defer done()
	var b []byte
	var err error
	payload := seen.Append(slices.Clone(m.token))
	if member == "" {
		b, _, err = m.t.Request(ctx, addr, remote.Placement, payload)
	} else {
		b, err = m.t.RequestAt(ctx, addr, member, remote.Placement, payload)
	}
	if err != nil {
		return err
	}
	switch {
	case len(b) > 0:
		return m.adopt(b)
	case seen == remote.Seen{}:
		return fmt.Errorf("the member at %s knows no placement yet", addr)
	}
	return nil
}

// adopt goes by a newer placement from now on. It closes the connections to members that are down
// or gone, so that calls which wait for them are sent elsewhere.
func (m *members) adopt(b []byte) error {
	p, seen, err := remote.Parse(b)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.view.Load()
	if old != nil && (p.ClusterID != old.ClusterID || p.Revision <= old.Revision) {
		return nil
	}
	v, err := newView(p, seen, old)
	if err != nil {
		return err
	}
	m.view.Store(v)
	m.t.DropUnlisted(func(id string) bool {
		x, listed := p.Member(id)
		return !listed || x.Down
	})
	if old == nil {
		m.t.DropOtherClusters()
	} else {
		close(old.over)
	}
	return nil
}

// follow asks one member after the other for newer placements. Two goroutines do that, because a
// member that hangs does not say that it is down.
func (m *members) follow(at int) {
	for pause := firstPause; m.ctx.Err() == nil; at++ {
		x := inTurn(at, m.view.Load().Members, m.seeds)
		if x.Down || m.avoids(x.ID) {
			continue
		}
		if m.fetch(m.ctx, x.ID, x.Address) == nil {
			pause = firstPause
			continue
		}
		select {
		case <-m.ctx.Done():
		case <-time.After(pause):
		}
		pause = min(2*pause, maxRetryPause)
	}
}

// inTurn returns whom to ask at a turn. Each round has all members and one address of the configuration,
// which has no id. These addresses find the cluster again when all known members are gone.
func inTurn(turn int, members []membership.Member, seeds []string) membership.Member {
	round, i := turn/(len(members)+1), turn%(len(members)+1)
	if i < len(members) {
		return members[i]
	}
	return membership.Member{Address: seeds[round%len(seeds)]}
}

// catchUp asks members for newer placements that they have mentioned in their answers.
func (m *members) catchUp() {
	for {
		select {
		case h := <-m.newer:
			v := m.view.Load()
			if x, ok := v.Member(h.member); ok && h.version > v.Version {
				m.fetch(m.ctx, x.ID, x.Address) // if this fails, follow finds another member
			}
		case <-m.ctx.Done():
			return
		}
	}
}

// Exchange sends a message to the owner of its key and waits for the answer. If the owner cannot be
// reached, it sends the message to another member, which passes it on. Only a message that was
// certainly not run is sent again.
func (m *members) Exchange(ctx context.Context, c *engine.Call, r *core.Result) error {
	return m.carry(ctx, &call{Call: c, result: r, id: m.id.Add(1)})
}

// Tell sends a message to the owner of its key and waits until it is accepted there.
func (m *members) Tell(ctx context.Context, c engine.Call) error {
	var r core.Result
	err := m.carry(ctx, &call{Call: &c, result: &r})
	if err != nil || r.Code == core.CodeUnknownOutcome { // a message that nobody waits for may be lost
		return err
	}
	return calls.ResultError(&c, r)
}

// call is a message on its way.
type call struct {
	*engine.Call
	result   *core.Result // of the last attempt
	id       uint64       // 0: nobody waits for its result
	deadline time.Time
	bound    bool // its context has this deadline
}

func (c *call) over(ctx context.Context) bool { return ctx.Err() != nil || time.Until(c.deadline) <= 0 }

// carry sends a message until a member has answered it, or may have run it.
func (m *members) carry(ctx context.Context, c *call) error {
	if c.deadline, c.bound = ctx.Deadline(); !c.bound {
		c.deadline = m.began.Add(time.Duration(m.now()) + core.DefaultTimeout) // time.Now would read two clocks
	}
	for pause := firstPause; ; pause = min(2*pause, maxRetryPause) {
		v := m.view.Load()
		if m.try(ctx, v, c) {
			return nil
		}
		if m.ctx.Err() != nil {
			return engine.ErrClosed
		}
		select {
		case <-ctx.Done():
		case <-v.over:
		case <-time.After(min(pause, time.Until(c.deadline))):
		}
		if c.over(ctx) {
			return nil
		}
	}
}

// try offers a message to the owner of its key and then to the other members, until one takes it.
// It reports whether one has.
func (m *members) try(ctx context.Context, v *view, c *call) bool {
	owner := v.owner(c.Key)
	*c.result = core.Result{Code: core.CodeUnavailable, Version: v.Version, Text: "no member could be reached"}
	if x := v.members[owner]; x != nil && x.Address != "" && !m.avoids(owner) && m.send(ctx, x, c) {
		return true
	}
	// Begin at another member each time, so that the load of a lost one is divided.
	for i, n := 0, len(v.Members); i < n && !c.over(ctx); i++ {
		x := &v.Members[(int(c.id)+i)%n]
		if x.ID != owner && !x.Down && !m.avoids(x.ID) && m.send(ctx, x, c) {
			return true
		}
	}
	return m.explainConflicts(v, c.result)
}

// explainConflicts adds to the result of a message that no member took that another cluster answers.
// If that is so at all addresses that this client knows, it rejects the message and returns true.
func (m *members) explainConflicts(v *view, r *core.Result) bool {
	others := m.t.Conflicts()
	if len(others) == 0 {
		return false
	}
	r.Text = fmt.Sprintf("no member could be reached, and %v; if the cluster was formed again, Dial a new client", others[0])
	addrs := slices.Clone(m.seeds)
	for _, x := range v.Members {
		addrs = append(addrs, x.Address)
	}
	for _, addr := range addrs {
		if !slices.ContainsFunc(others, func(c transport.Conflict) bool { return c.Address == addr }) {
			return false
		}
	}
	r.Code = core.CodeRejected
	return true
}

// avoids reports whether a member does not answer at the moment.
func (m *members) avoids(id string) bool {
	if !m.anyAvoided.Load() {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.avoided[id]
}

// avoid sends messages to other members until this one answers again.
func (m *members) avoid(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.avoided[id] && m.ctx.Err() == nil {
		m.avoided[id] = true
		m.anyAvoided.Store(true)
		m.wg.Go(func() { m.await(id) })
	}
}

// await asks a member for its placement until it answers or is gone.
func (m *members) await(id string) {
	for pause := firstPause; m.ctx.Err() == nil; pause = min(2*pause, maxRetryPause) {
		x, listed := m.view.Load().Member(id)
		if !listed || m.fetchAfter(m.ctx, remote.Seen{}, id, x.Address) == nil {
			break
		}
		select {
		case <-m.ctx.Done():
		case <-time.After(pause):
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.avoided, id)
	m.anyAvoided.Store(len(m.avoided) > 0)
}

// send sends a message to a member. taken is false if the message was certainly not run there, and
// another member may run it.
func (m *members) send(ctx context.Context, to *membership.Member, c *call) (taken bool) {
	var until time.Time
	if !c.bound {
		until = c.deadline
	}
	kind := remote.Call
	if c.Method == core.WatchMethod {
		kind = remote.Watch
	}
	b, err := m.t.RequestUntil(ctx, until, to.Address, to.ID, kind, func(dst []byte) []byte { return m.encode(dst, c) })
	if err == nil {
		err = m.answer(to.ID, b, c.result)
	}
	if err != nil {
		*c.result, taken = m.failed(to, err, c.over(ctx))
		return taken
	}
	return c.result.Code != core.CodeClosing
}

// encode appends a message. Its head has no names, because both sides know them from the handshake.
func (m *members) encode(dst []byte, c *call) []byte {
	now := m.now()
	a := &core.Ask{ID: c.id, Request: c.Request, Deadline: core.Time(margin(c.deadline.Sub(m.began) - time.Duration(now)))}
	a.Path = nil // handlers of another cluster do not wait in this one
	if !c.First.IsZero() {
		a.Tried = max(time.Since(c.First), 1)
	}
	return wire.Append(append(dst, m.token...), []core.Message{{Sent: now, Body: a}}, 0)
}

// failed is the end of send without an answer. late tells that the caller's time is up, so the member
// may be well.
func (m *members) failed(to *membership.Member, err error, late bool) (r core.Result, taken bool) {
	r.Version = m.view.Load().Version
	var told *transport.RemoteError
	switch {
	case errors.Is(err, transport.ErrUnreachable), errors.Is(err, transport.ErrWrongMember), errors.Is(err, transport.ErrClosed),
		errors.Is(err, &transport.RemoteError{Code: transport.ClientEarly}):
		if !late {
			m.avoid(to.ID)
		}
		r.Code, r.Text = core.CodeUnavailable, err.Error()
		return r, false
	case errors.As(err, &told) && told.Code == transport.ClientBusy:
		r.Code, r.Text = core.CodeOverloaded, "member "+to.ID+": "+told.Text
	case errors.As(err, &told) && told.Code == transport.ClientLost:
		r.Code, r.Text = core.CodeUnknownOutcome, "member "+to.ID+": "+told.Text
	case errors.As(err, &told), errors.Is(err, transport.ErrTooBig):
		r.Code, r.Text = core.CodeRejected, err.Error()
	case errors.Is(err, transport.ErrBusy):
		r.Code, r.Text = core.CodeOverloaded, err.Error()
	default:
		if !late { // the connection was lost
			m.avoid(to.ID)
		}
		r.Code, r.Text = core.CodeUnknownOutcome, fmt.Sprintf("member %s has not answered: %v", to.ID, err)
	}
	return r, true
}

// margin returns how much of the time for a call the members get, so that their answer arrives in
// time.
func margin(left time.Duration) time.Duration { return left - min(left/8, 20*time.Millisecond) }

// answer parses a member's answer.
func (m *members) answer(from string, b []byte, r *core.Result) error {
	_, a, err := wire.ParseOne[*core.Answer](b)
	if err != nil {
		return err
	}
	if a.Result.Version > m.view.Load().Version {
		select {
		case m.newer <- hint{from, a.Result.Version}:
		default:
		}
	}
	*r = a.Result
	return nil
}
