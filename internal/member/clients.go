package member

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/budget"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/transport"
)

// clients serves clients, that is, programs that are not members. They may only send messages to
// keys and fetch the placement. What a client claims about itself, such as its clock, affects only
// its own messages.
type clients struct {
	*clusterView
	sender *sender
	mu     sync.Mutex
	view   *calls.View // cached view of the placement that was last sent to a client
}

// newService returns the handler for the requests on a new client connection.
func (c *clients) newService(client transport.Identity, certificate string) transport.Service {
	return &clientConn{c: c, certificate: certificate, began: time.Now(),
		clock: newClockOffset(client.Start, protocol.Time(client.Clock), 0),
		lists: make(chan struct{}, maxClientLists)}
}

// clientConn serves one client connection. It implements transport.Service.
type clientConn struct {
	c           *clients
	certificate string
	began       time.Time
	clock       *clockOffset
	lists       chan struct{} // semaphore for listings

	mu    sync.Mutex
	tells budget.Holder // the one-way messages that have not run yet
}

func (conn *clientConn) Mode(kind uint8) transport.Mode {
	switch kind {
	case calls.KindCall:
		return transport.ModeCall
	case calls.KindWatch:
		return transport.ModeWatch
	case calls.KindPlacement:
		return transport.ModePoll
	}
	return transport.ModeBlocking
}

func (conn *clientConn) Start(kind uint8, payload []byte, answer func([]byte, error)) (cancel func()) {
	rest, may, err := conn.authenticate(payload)
	if err == nil {
		cancel, err = conn.c.call(conn, rest, kind == calls.KindWatch, may, answer)
	}
	if err != nil {
		answer(nil, err)
	}
	return cancel
}

func (conn *clientConn) Pause() {
	if conn.c.isOpen() {
		conn.c.Engine.Flush()
	}
}

func (conn *clientConn) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	rest, _, err := conn.authenticate(payload)
	switch {
	case err != nil:
		return nil, err
	case kind != calls.KindPlacement:
		return nil, fmt.Errorf("clients may not send requests of kind %d", kind)
	}
	return conn.c.placement(ctx, rest)
}

// authenticate checks a client's token and certificate, and returns the request without the token.
// The returned function reports whether the client may call a method. It is nil if clients need no
// permission.
func (conn *clientConn) authenticate(payload []byte) (rest []byte, may func(typ, method string) bool, err error) {
	if !conn.c.isOpen() { // the client can use another member meanwhile
		return nil, nil, fmt.Errorf("member %s: %w", conn.c.ID, transport.ErrStarting)
	}
	if err := conn.c.checkNotLost(); err != nil {
		return nil, nil, fmt.Errorf("%v: %w", err, transport.ErrStarting)
	}
	token, rest, err := calls.CutToken(payload)
	if allow := conn.c.AllowClient; err == nil && allow != nil {
		may = allow(conn.certificate, token)
		if may == nil {
			err = errNotAllowed
		}
	}
	return rest, may, err
}

// delay returns how much longer a client's message was in transit than its fastest recent one.
// sent is the send time on the client's clock.
func (conn *clientConn) delay(sent protocol.Time) time.Duration {
	return conn.clock.measure(sent, protocol.Time(time.Since(conn.began)))
}

// tellFraction limits the queued one-way messages (Tells) of one client connection to
// 1/tellFraction of the engine's queue capacity. The transport no longer counts them, because
// the client does not wait for them to run.
const tellFraction = 4

// reserveTell reserves memory for a client's one-way message (Tell) of the given size, and returns the
// function that releases it. It returns nil if the connection is over its limit.
func (conn *clientConn) reserveTell(size int, p *Parts) (release func()) {
	conn.mu.Lock()
	defer conn.mu.Unlock()
	l := p.Caller.Limits()
	size = max(size, l.QueuedBytes/l.Queued)      // so that the limit on bytes also limits their number
	conn.tells.Account = &p.Budget.ClientRequests // not known yet when the connection was accepted
	if held := conn.tells.Held(); held > 0 && held+size > l.QueuedBytes/tellFraction || !conn.tells.Reserve(size) {
		return nil
	}
	return func() {
		conn.mu.Lock()
		defer conn.mu.Unlock()
		conn.tells.Release(size)
	}
}

var errNotAllowed = errors.New("the client's token and certificate allow no calls; " +
	"a token file needs a line `ask TYPE.METHOD` or `operate` for one of them")

// answerOverhead is the number of bytes preallocated for an encoded answer in addition to its
// body. The buffer grows if that is not enough.
const answerOverhead = 96

// call validates and authorizes a client's message, and starts to deliver it to its actor. If call
// returns an error, answer is not called. watch reports whether the message arrived as a watch
// request.
func (c *clients) call(conn *clientConn, payload []byte, watch bool, may func(typ, method string) bool,
	answer func([]byte, error)) (cancel func(), err error) {
	head, a, err := wire.ParseOne[*protocol.Ask](payload)
	if err != nil {
		return nil, fmt.Errorf("parse a client's call: %w", err)
	}
	a.IsExternal = true // whatever the client claims
	a.IsFromActor = false
	call := &calls.Call{Request: a.Request}
	if err := validateClientRequest(&call.Request); err != nil {
		return nil, err
	}
	// Watch requests have a separate limit, which other calls must not use.
	if watch && !calls.IsWatch(a.Method) {
		return nil, fmt.Errorf("a client has sent method %.64q as the request of a watcher", a.Method)
	}
	if err := authorize(&call.Request, may); err != nil {
		return nil, err
	}
	// A member that is leaving keeps running while calls still arrive; see linger.
	c.sender.lastAsk.Store(int64(c.Engine.Now()))
	applyDelay(a, conn.delay(head.Sent))
	// The owner needs the age of a retry to tell whether its dedup table still covers it.
	if a.RequestID != "" && a.Tried > 0 {
		call.First = time.Now().Add(-a.Tried)
	}
	left, id := min(time.Duration(a.Deadline), protocol.MaxWait), a.ID
	isOlderClient := head.Cluster < upgrade.AnnotatedMessages
	reply := func(r protocol.Result) {
		if isOlderClient {
			r.Body = codec.WithoutAnnotation(r.Body)
		}
		// A newer version tells the client to fetch the placement.
		r.Version = max(r.Version, c.Placement().Version)
		frame := []protocol.Message{{Body: &protocol.Answer{ID: id, Result: r}}}
		answer(wire.Append(make([]byte, 0, answerOverhead+len(r.Body)), frame, 0), nil)
	}
	if err := c.Caller.Admit(context.Background(), call, false); err != nil {
		// Operators must see refusals for overload in the metrics, although the call never starts.
		if errors.Is(err, rpc.ErrOverloaded) {
			c.Caller.Measures.End(call.Key.Type, call.Method, c.Caller.Measures.Begin(), err)
		}
		reply(c.Caller.Refusal(err))
		return nil, nil
	}
	if calls.IsScan(a.Method) {
		// A scan covers many keys and has no owner, so this member serves it.
		return conn.startScan(&a.Request, left, reply), nil
	}
	if id == 0 {
		// A one-way message has no answer, so the client only learns whether it was accepted.
		reply(c.tell(conn, call, left))
		return nil, nil
	}
	began := c.Caller.Measures.Begin()
	return c.start(call, left, func(r protocol.Result) {
		// If the client tries again, its call has not failed, and must not raise an alert. began is zero
		// while measuring is off.
		if !began.IsZero() && !calls.AsksForRetry(&r) {
			c.Caller.Measures.End(call.Key.Type, call.Method, began, calls.ResultError(call.Key, call.Method, &r))
		}
		reply(r)
	}), nil
}

// authorize returns an error if a client lacks a permission that q needs. may is nil if clients
// need none.
func authorize(q *protocol.Request, may func(typ, method string) bool) error {
	if may == nil {
		return nil
	}
	check := func(m rpc.Message) error {
		if may(m.Type, m.Method) {
			return nil
		}
		return fmt.Errorf("a message to %s needs the permission \"ask %.128s.%.128s\", "+
			"and the client does not have it", q.Key, m.Type, m.Method)
	}
	if err := check(calls.Called(q)); err != nil { // before JobTarget decodes the body
		return err
	}
	if target, isJob := host.JobTarget(q); isJob {
		return check(target)
	}
	return nil
}

// start queues one attempt of a client's call in the engine. Retries are left to the client. answer is
// called once, possibly before start returns. cancel abandons the call, and may be nil.
func (c *clients) start(call *calls.Call, left time.Duration, answer func(protocol.Result)) (cancel func()) {
	cancel, err := c.Engine.Start(&call.Request, call.First, left, answer)
	if err != nil {
		answer(c.Caller.Refusal(err))
	}
	return cancel
}

// tell queues a client's one-way message. The result says whether it was accepted.
func (c *clients) tell(conn *clientConn, call *calls.Call, left time.Duration) protocol.Result {
	release := conn.reserveTell(len(call.Body)+len(call.Metadata), &c.Parts)
	if release == nil {
		return protocol.Result{Code: protocol.CodeOverloaded, Text: "too many messages of this client have not run yet at member " + c.ID}
	}
	result := make(chan protocol.Result, 1)
	c.start(call, left, func(r protocol.Result) { release(); result <- r })
	select {
	case r := <-result:
		if r.Code == protocol.CodeOverloaded || r.Code == protocol.CodeClosing {
			return r
		}
	default:
	}
	return protocol.Result{}
}

// validateClientRequest rejects messages that clients may not send. A client is not an actor's
// handler, so its message must have an empty call path. Internal types and methods, whose names
// begin with "@", are allowed only for watches and scans.
func validateClientRequest(a *protocol.Request) error {
	switch {
	case len(a.Path) > 0:
		return fmt.Errorf("a client's message to %s names %d handlers that wait for it", a.Key, len(a.Path))
	case a.Key.Type == "" || a.Method == "":
		return fmt.Errorf("a client's message to %s names no type or no method", a.Key)
	case protocol.IsInternal(a.Key.Type):
		return fmt.Errorf("keys of type %q belong to the engine", a.Key.Type)
	case protocol.IsInternal(a.Method) && !protocol.MethodOf(a.Method).IsOpenToClients:
		return fmt.Errorf("method %q of type %s belongs to the engine", a.Method, a.Key.Type)
	}
	return nil
}

// placement serves a client's long poll for the placement. It returns the client's view of the
// placement as soon as there is a newer one that differs from what the client has. After
// calls.PlacementWait without one, it returns an empty answer.
func (c *clients) placement(ctx context.Context, payload []byte) ([]byte, error) {
	seen, err := calls.ParseSeen(payload)
	if err != nil {
		return nil, err
	}
	ctx, done := context.WithTimeout(ctx, calls.PlacementWait)
	defer done()
	w := c.Coordinator.Watch()
	defer w.Close()
	for {
		// A placement that does not list this process may be stale.
		if p := c.Placement(); p.Revision > seen.Revision && c.serves() {
			v, err := c.viewOf(p)
			if err != nil || v.Sum != seen.Sum {
				return v.Body, err
			}
		}
		select {
		case <-w.C():
		case <-ctx.Done():
			return nil, nil
		}
	}
}

// viewOf returns placement p in the encoded form that is sent to clients. It caches the last
// result, because many clients ask for the same one.
func (c *clients) viewOf(p *membership.Placement) (*calls.View, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view == nil || c.view.Of != p {
		v, err := calls.NewView(p)
		if err != nil {
			return v, err
		}
		c.view = v
	}
	return c.view, nil
}
