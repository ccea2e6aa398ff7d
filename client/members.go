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
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/calls"
	"chainmail/internal/dns"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
	"chainmail/transport"
)

const (
	// followTimeout is the timeout of one long poll for a newer placement. After it, another member
	// is asked.
	followTimeout = calls.PlacementWait + time.Second
	// seedDelay is how long Dial waits for one seed before it also asks the next one. A healthy
	// member usually answers sooner.
	seedDelay = 250 * time.Millisecond
)

// retryBackoff is the pause after a member was unreachable.
var retryBackoff = syncx.Backoff{First: 10 * time.Millisecond, Max: 500 * time.Millisecond}

// members routes a client's messages to the members of a cluster. It keeps the placement up to
// date, to know the owner of each key.
//
//	goroutine     started by  ended by
//	seed request  askSeeds    its answer, or that of another member
//	follow (two)  find        close
//	catchUp       find        close
//	probe         avoid       an answer of the member, or close
type members struct {
	name    string
	token   []byte // the encoded token, a prefix of every request
	startID uint64 // random ID of this Client, sent in place of an incarnation
	began   time.Time
	seeds   []string
	want    string // Config.ClusterID
	t       *transport.Transport
	ctx     context.Context // canceled by close
	stop    context.CancelFunc
	wg      sync.WaitGroup
	id      atomic.Uint64 // ID of the last message

	dialer     *dns.Dialer // unused if Config.Dial is set
	lookupHost dns.LookupFunc

	view  atomic.Pointer[view] // nil until find has returned
	newer chan hint            // capacity 1: one hint is enough, because the next answer brings another

	anyAvoided atomic.Bool // whether avoided is non-empty; lets most calls skip the lock

	mu      sync.Mutex
	avoided map[string]bool // unresponsive members; messages go to others instead
}

// hint tells the client that a member has a newer placement, so that it fetches it from there.
type hint struct {
	member  string
	version uint64
}

// connect creates a client's message router and its transport. It does not dial: connections are
// opened on demand.
func connect(name string, cfg Config, tc transport.Config) (*members, error) {
	m := &members{name: name, token: calls.AppendToken(nil, cfg.Token), startID: rand.Uint64(), began: time.Now(),
		seeds: cfg.Members, want: cfg.ClusterID, newer: make(chan hint, 1), avoided: map[string]bool{}}
	m.dialer = dns.NewDialer(0)
	if cfg.Dial == nil {
		tc.Dial = m.dialer.Dial
		m.lookupHost = m.dialer.Lookup
	} else { // a custom dialer's addresses need not be DNS names
		m.lookupHost = func(context.Context, string) ([]string, error) { return nil, nil }
	}
	m.ctx, m.stop = context.WithCancel(context.Background())
	tc.Identity = m.identity
	var err error
	m.t, err = transport.New(tc)
	return m, err
}

// now returns the client's monotonic time, which is sent to members. They use it only to measure
// how long a message was in transit.
func (m *members) now() protocol.Time { return protocol.Time(time.Since(m.began)) }

func (m *members) identity() transport.Identity {
	id := transport.Identity{ClusterID: m.want, Member: m.name, Incarnation: m.startID, Start: m.startID, Clock: uint64(m.now())}
	if v := m.view.Load(); v != nil {
		id.ClusterID = v.placement.ClusterID
	}
	return id
}

func (m *members) close() error {
	m.mu.Lock() // so that avoid cannot start a goroutine after stop
	m.stop()
	m.mu.Unlock()
	err := m.t.Close()
	m.wg.Wait()
	m.dialer.Close()
	return err
}

// Placement returns the newest placement that the client knows.
func (m *members) Placement() *membership.Placement { return m.view.Load().placement }

// find asks the seeds for the placement, and then starts the goroutines that keep it up to date.
// It retries until a seed answers, all seeds refuse this client, or ctx ends.
func (m *members) find(ctx context.Context) error {
	for try := 0; ; try++ {
		refusals, last := m.askSeeds(ctx)
		if m.view.Load() != nil {
			if err := m.checkOneCluster(ctx); err != nil {
				return err
			}
			at := rand.IntN(1 << 20) // spreads the clients over the members
			m.wg.Go(func() { m.follow(at) })
			m.wg.Go(func() { m.follow(at + 1) })
			m.wg.Go(m.catchUp)
			return nil
		}
		if refusals == len(m.seeds) {
			return last
		}
		if !syncx.Sleep(ctx, retryBackoff.Delay(try)) {
			return cmp.Or(last, context.Cause(ctx))
		}
	}
}

// checkOneCluster returns an error if Config.ClusterID is not set and a seed belongs to a
// different cluster than the seed that answered first.
func (m *members) checkOneCluster(ctx context.Context) error {
	if m.want != "" {
		return nil
	}
	ctx, done := context.WithTimeout(ctx, seedDelay)
	defer done()
	addrs := m.resolveSeeds(ctx)
	if len(addrs) == 1 {
		return nil
	}
	var wg sync.WaitGroup
	for _, addr := range addrs {
		wg.Go(func() { m.fetchAfter(ctx, calls.Seen{}, "", addr) }) // the transport records the conflicts
	}
	wg.Wait()
	if others := m.t.Conflicts(); len(others) > 0 {
		return fmt.Errorf("several clusters answer: %w; correct Config.Members, or set Config.ClusterID", others[0])
	}
	return nil
}

// resolveSeeds expands each seed whose host name resolves to several IP addresses. Other seeds are
// returned unchanged.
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

// askSeeds asks the seeds in order until one sends the placement. After seedDelay it also asks the
// next one, so that unresponsive seeds do not use up the deadline of ctx. It returns the number of
// seeds that refused this client, and the last error.
func (m *members) askSeeds(ctx context.Context) (refusals int, last error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, addr := range m.seeds {
		ended := make(chan struct{})
		wg.Go(func() {
			defer close(ended)
			err := m.fetchAfter(ctx, calls.Seen{}, "", addr)
			if err == nil {
				stop()
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if transport.Lasting(err) || errors.Is(err, &transport.RemoteError{Code: transport.ClientBad}) { // e.g. a bad token
				refusals++
			}
			if last == nil || ctx.Err() == nil { // keep a real error rather than the cancellation
				last = err
			}
		})
		select {
		case <-ended:
		case <-time.After(seedDelay):
		}
		if ctx.Err() != nil {
			break
		}
	}
	wg.Wait()
	return refusals, last
}

// fetch long-polls a member for a placement newer than the current one, and adopts it. member may
// be "" if only the address is known.
func (m *members) fetch(ctx context.Context, member, addr string) error {
	return m.fetchAfter(ctx, m.view.Load().seen, member, addr)
}

// fetchAfter long-polls the member at addr for a placement newer than the argument seen, and
// adopts it. With a zero seen, any placement will do. member may be "" if only the address is
// known.
func (m *members) fetchAfter(ctx context.Context, seen calls.Seen, member, addr string) error {
	ctx, done := context.WithTimeout(ctx, followTimeout)
	defer done()
	var b []byte
	var err error
	payload := seen.Append(slices.Clone(m.token))
	if member == "" {
		b, _, err = m.t.Request(ctx, addr, calls.KindPlacement, payload)
	} else {
		b, err = m.t.RequestAt(ctx, addr, member, calls.KindPlacement, payload)
	}
	switch {
	case err != nil:
		return err
	case len(b) > 0:
		return m.adopt(b)
	case seen == calls.Seen{}:
		return fmt.Errorf("the member at %s knows no placement yet", addr)
	}
	return nil
}

// adopt decodes a placement and makes it the current view if it is newer. It closes the
// connections to members that are down or removed, so that calls waiting on them can be retried
// elsewhere.
func (m *members) adopt(b []byte) error {
	p, seen, err := calls.ParseView(b)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.view.Load()
	if old != nil && (p.ClusterID != old.placement.ClusterID || p.Revision <= old.placement.Revision) {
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
	}
	return nil
}

// follow long-polls the members round-robin for newer placements. Two goroutines run it, so that
// updates still arrive while one of them waits for a hung member.
func (m *members) follow(at int) {
	for try := 0; m.ctx.Err() == nil; at++ {
		x := pollTarget(at, m.Placement().Members, m.seeds)
		if x.Down || m.avoids(x.ID) {
			continue
		}
		if m.fetch(m.ctx, x.ID, x.Address) == nil {
			try = 0
			continue
		}
		syncx.Sleep(m.ctx, retryBackoff.Delay(try))
		try++
	}
}

// pollTarget returns the member to ask in the client's nth long poll for a newer placement. Each
// cycle visits all members and then one seed address, which has no ID. The seeds let the client
// find the cluster again when all members that it knows are gone.
func pollTarget(n int, members []membership.Member, seeds []string) membership.Member {
	round, i := n/(len(members)+1), n%(len(members)+1)
	if i < len(members) {
		return members[i]
	}
	return membership.Member{Address: seeds[round%len(seeds)]}
}

// catchUp fetches the placement from a member whose answer carried a newer version.
func (m *members) catchUp() {
	for {
		select {
		case h := <-m.newer:
			v := m.view.Load()
			if x, ok := v.placement.Member(h.member); ok && h.version > v.placement.Version {
				m.fetch(m.ctx, x.ID, x.Address) // if this fails, follow finds another member
			}
		case <-m.ctx.Done():
			return
		}
	}
}

// Exchange sends a message to the owner of its key and waits for the answer. If the owner is
// unreachable, it sends the message to another member, which forwards it.
func (m *members) Exchange(ctx context.Context, q *protocol.Request, first time.Time, r *protocol.Result) error {
	return m.route(ctx, &call{Request: q, first: first, result: r, id: m.id.Add(1)})
}

// Tell sends a one-way message towards the owner of its key, and waits only until a member has
// accepted it.
func (m *members) Tell(ctx context.Context, q *protocol.Request, first time.Time, r *protocol.Result) error {
	err := m.route(ctx, &call{Request: q, first: first, result: r})
	if r.Code == protocol.CodeUnknownOutcome { // Tell is at-most-once, so a loss is no error
		*r = protocol.Result{}
	}
	return err
}

// call is a client's message to an actor while it is being sent, with its deadline and result.
type call struct {
	*protocol.Request
	first    time.Time        // see calls.Call.First
	result   *protocol.Result // of the last attempt
	id       uint64           // 0: nobody waits for its result
	deadline time.Time
	bound    bool // deadline comes from the caller's context
}

// expired reports whether the call was canceled or its deadline has passed.
func (c *call) expired(ctx context.Context) bool {
	return ctx.Err() != nil || time.Until(c.deadline) <= 0
}

// route delivers a client's message to the cluster, and stores the outcome in c.result. It tries
// each member at most once. If none accepts the message, the outcome is CodeRedirect.
func (m *members) route(ctx context.Context, c *call) error {
	c.deadline, c.bound = ctx.Deadline()
	if !c.bound {
		c.deadline = time.Now().Add(protocol.DefaultTimeout)
	}
	if m.ctx.Err() == nil && m.try(ctx, m.view.Load(), c) {
		return nil
	}
	c.result.Code = protocol.CodeRedirect
	return m.ctx.Err()
}

// try sends a message to the owner of its key and then to the other members, until one accepts it.
// It reports whether c.result is final.
func (m *members) try(ctx context.Context, v *view, c *call) bool {
	owner := v.target(c.Request)
	*c.result = protocol.Result{Code: protocol.CodeUnavailable, Version: v.placement.Version, Text: "no member could be reached"}
	if x := v.members[owner]; x != nil && x.Address != "" && !m.avoids(owner) && m.send(ctx, x, c) {
		return true
	}
	// Start at a different member for each call, to spread the load of a failed owner.
	for i, n := 0, len(v.placement.Members); i < n && !c.expired(ctx); i++ {
		x := &v.placement.Members[(int(c.id)+i)%n]
		if x.ID != owner && !x.Down && !m.avoids(x.ID) && m.send(ctx, x, c) {
			return true
		}
	}
	return m.explainConflicts(v, c.result)
}

// explainConflicts detects whether a message found no member because addresses now belong to a
// different cluster, and if so says that in r. If all addresses that this client knows do, it
// rejects the message and returns true.
func (m *members) explainConflicts(v *view, r *protocol.Result) bool {
	others := m.t.Conflicts()
	if len(others) == 0 {
		return false
	}
	r.Text = fmt.Sprintf("no member could be reached, and %v; if the cluster was formed again, Dial a new client", others[0])
	addrs := slices.Clone(m.seeds)
	for _, x := range v.placement.Members {
		addrs = append(addrs, x.Address)
	}
	for _, addr := range addrs {
		if !slices.ContainsFunc(others, func(c transport.Conflict) bool { return c.Address == addr }) {
			return false
		}
	}
	r.Code = protocol.CodeRejected
	return true
}

// avoids reports whether a member is currently marked as unresponsive.
func (m *members) avoids(id string) bool {
	if !m.anyAvoided.Load() {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.avoided[id]
}

// avoid marks a member as unresponsive, so that messages go to other members until it answers
// again.
func (m *members) avoid(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.avoided[id] && m.ctx.Err() == nil {
		m.avoided[id] = true
		m.anyAvoided.Store(true)
		m.wg.Go(func() { m.probe(id) })
	}
}

// probe polls a member that is marked as unresponsive until it answers or leaves the placement. It
// then clears the mark, so that the member gets messages again.
func (m *members) probe(id string) {
	for try := 0; m.ctx.Err() == nil; try++ {
		x, listed := m.Placement().Member(id)
		if !listed || m.fetchAfter(m.ctx, calls.Seen{}, id, x.Address) == nil {
			break
		}
		syncx.Sleep(m.ctx, retryBackoff.Delay(try))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.avoided, id)
	m.anyAvoided.Store(len(m.avoided) > 0)
}

// send sends a message to a member. accepted is false if the message was certainly not run there, and
// another member may run it.
func (m *members) send(ctx context.Context, to *membership.Member, c *call) (accepted bool) {
	var until time.Time
	if !c.bound {
		until = c.deadline
	}
	kind := calls.KindCall
	if calls.IsWatch(c.Method) {
		kind = calls.KindWatch
	}
	b, err := m.t.RequestUntil(ctx, until, to.Address, to.ID, kind, func(dst []byte) []byte { return m.encode(dst, c) })
	if err == nil {
		err = m.answer(to.ID, b, c.result)
	}
	if err != nil {
		*c.result, accepted = m.failed(to, err, c.expired(ctx))
		return accepted
	}
	return c.result.Code != protocol.CodeClosing
}

// encode appends the request for c to dst. The message header omits the sender and the receiver,
// because both are known from the handshake.
func (m *members) encode(dst []byte, c *call) []byte {
	now := m.now()
	a := &protocol.Ask{ID: c.id, Request: *c.Request, Deadline: protocol.Time(margin(c.deadline.Sub(m.began) - time.Duration(now)))}
	a.Path = nil // the call chain, if any, belongs to another cluster
	if !c.first.IsZero() {
		a.Tried = max(time.Since(c.first), 1)
	}
	head := protocol.Message{Sent: now, Body: a}
	if m.Placement().Cluster() >= upgrade.AnnotatedMessages {
		head.Cluster = upgrade.AnnotatedMessages
	}
	return wire.Append(append(dst, m.token...), []protocol.Message{head}, 0)
}

// failed converts the error of a request to a member into the call's result. accepted is false if
// another member should be tried. The argument late means that the call was canceled or timed out.
// The member may be healthy then, so it is not marked as unresponsive.
func (m *members) failed(to *membership.Member, err error, late bool) (r protocol.Result, accepted bool) {
	r.Version = m.Placement().Version
	var remote *transport.RemoteError
	switch {
	case errors.Is(err, transport.ErrUnreachable), errors.Is(err, transport.ErrWrongMember), errors.Is(err, transport.ErrClosed),
		errors.Is(err, &transport.RemoteError{Code: transport.ClientEarly}):
		// The member has not handled the request, so it is safe to try another one.
		if !late {
			m.avoid(to.ID)
		}
		r.Code, r.Text = protocol.CodeUnavailable, err.Error()
		return r, false
	case errors.As(err, &remote) && remote.Code == transport.ClientBusy:
		r.Code = protocol.CodeOverloaded
		r.Text = "member " + to.ID + ": " + remote.Text
	case errors.As(err, &remote) && remote.Code == transport.ClientLost:
		r.Code = protocol.CodeUnknownOutcome
		r.Text = "member " + to.ID + ": " + remote.Text
	case errors.As(err, &remote), errors.Is(err, transport.ErrTooBig):
		r.Code, r.Text = protocol.CodeRejected, err.Error()
	case errors.Is(err, transport.ErrBusy):
		r.Code, r.Text = protocol.CodeOverloaded, err.Error()
	default:
		if !late { // the connection was lost
			m.avoid(to.ID)
		}
		// The request may have arrived, so only the caller can tell whether a retry is safe.
		r.Code, r.Text = protocol.CodeUnknownOutcome, fmt.Sprintf("member %s has not answered: %v", to.ID, err)
	}
	return r, true
}

// margin returns the timeout to give to the member: the time left, minus a margin for the answer
// to travel back.
func margin(left time.Duration) time.Duration { return left - min(left/8, 20*time.Millisecond) }

// answer decodes a member's answer into r. If it shows that the member has a newer placement, the
// client fetches that in the background.
func (m *members) answer(from string, b []byte, r *protocol.Result) error {
	_, a, err := wire.ParseOne[*protocol.Answer](b)
	if err != nil {
		return err
	}
	if a.Result.Version > m.Placement().Version {
		select {
		case m.newer <- hint{from, a.Result.Version}:
		default:
		}
	}
	*r = a.Result
	return nil
}
