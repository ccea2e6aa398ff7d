package api

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/budget"
)

const (
	// maxClusterWaits is the maximum number of concurrent event streams and blocking queries (long
	// polls) per caller at one member. Each of them occupies a connection for minutes.
	maxClusterWaits = 100
	// totalWaitsFactor is the limit for all callers together, as a multiple of the per-caller limit.
	totalWaitsFactor = 4
	// eventWriteTimeout is the write timeout for each server-sent event.
	eventWriteTimeout = 30 * time.Second
)

// longRequests runs the requests that stay open for minutes: event streams and blocking queries. It
// limits their number, and ends them when the server closes.
type longRequests struct {
	node                   *chainmail.Node
	coord                  *coordinator.Coordinator // of node
	auth                   *authorizer
	clusterWaits, keyWaits waiters
	readerWaits            waiters        // in place of clusterWaits for callers that are no operators, who could use those up
	budget                 *budget.Budget // of node
	closed                 chan struct{}  // closed by Server.Close
}

// waiters counts open long-lived requests, such as event streams, in total and per caller, in
// order to limit their number.
type waiters struct {
	mu       sync.Mutex
	total    int
	byCaller map[caller]int
}

// caller identifies who has sent a request, for the per-caller limits on long-lived requests.
type caller struct{ host, certificate, authorization string }

// callerOf identifies the caller of an authorized request. It uses the Authorization header only
// if that header is what authenticated the request. Otherwise one caller could evade its limit by
// varying the header.
func (a *authorizer) callerOf(r *http.Request) (c caller) {
	c.host, _, _ = net.SplitHostPort(r.RemoteAddr)
	if leaf := peerCertificate(r); leaf != nil {
		c.certificate = string(leaf.Signature)
	} else if a.opt.Allow != nil || len(a.opt.Grants) > 0 {
		c.authorization = r.Header.Get("Authorization")
	}
	return c
}

// enter admits one more long-lived request of caller c, who may have at most limit of them. ok is
// false if c or all callers together are at their limit. Call exit when the request ends.
func (ws *waiters) enter(c caller, limit int) (exit func(), ok bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.byCaller[c] >= limit || ws.total >= totalWaitsFactor*limit {
		return nil, false
	}
	if ws.byCaller == nil {
		ws.byCaller = map[caller]int{}
	}
	ws.byCaller[c]++
	ws.total++
	return func() {
		ws.mu.Lock()
		defer ws.mu.Unlock()
		ws.total--
		ws.byCaller[c]--
		if ws.byCaller[c] == 0 {
			delete(ws.byCaller, c)
		}
	}, true
}

// enterClusterWait counts a stream of cluster events or a blocking query (long poll) against its
// caller's limit, and fails if that is reached. Call exit when the request ends.
func (l *longRequests) enterClusterWait(r *http.Request) (exit func(), err error) {
	waits := &l.clusterWaits
	if has, _, _ := l.auth.rights(r); has < Operate { // r is authorized, so there is no error
		waits = &l.readerWaits
	}
	exit, ok := waits.enter(l.auth.callerOf(r), maxClusterWaits)
	if !ok {
		return nil, problem("overloaded", "too many event feeds and blocking queries wait at member %s; each caller may have %d; "+
			"try again later, or ask another member", l.node.ID(), maxClusterWaits)
	}
	return exit, nil
}

// enterKeyWait counts a watch or another stream from actors against its caller's limit, and fails
// if that is reached. Call exit when the request ends. These streams are counted separately, so
// that they cannot crowd out the cluster events and blocking queries that operators need.
func (l *longRequests) enterKeyWait(r *http.Request) (exit func(), err error) {
	limit := l.node.Admin().Limits().ClientCalls
	exit, ok := l.keyWaits.enter(l.auth.callerOf(r), limit)
	if !ok {
		return nil, problem("overloaded", "too many watchers and streams wait at member %s; each caller may have %d; "+
			"ask another member, or raise limits.client_calls", l.node.ID(), limit)
	}
	return exit, nil
}

// untilClosed returns a context that is also canceled when the server closes, so that streams end
// at shutdown. Its cause is then the error "member is stopping".
func (l *longRequests) untilClosed(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		select {
		case <-l.closed:
			cancel(l.stopping())
		case <-ctx.Done():
		}
	}()
	return ctx, func() { cancel(nil) }
}

func setEventStreamHeaders(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // or nginx holds events back until its buffer is full
}

// flush writes text to an event stream and flushes it. It returns false if the caller has
// disconnected or is too slow. It clears the write deadline afterwards, because HTTP/2 ends a
// stream at its deadline even if the stream is idle.
func flush(w http.ResponseWriter, text []byte) bool {
	limitWrites(w)
	c := http.NewResponseController(w)
	defer c.SetWriteDeadline(time.Time{})
	_, err := w.Write(text)
	return err == nil && c.Flush() == nil
}

// limitWrites sets the write deadline to eventWriteTimeout from now. It ignores errors, because the
// response recorder in tests does not support deadlines.
func limitWrites(w http.ResponseWriter) {
	http.NewResponseController(w).SetWriteDeadline(time.Now().Add(eventWriteTimeout))
}

// indexHeader is the response header with the placement's revision. Clients pass its value as
// ?index= in their next blocking query.
const indexHeader = "X-Cluster-Index"

// block implements blocking queries (long polling). If ?index= is set, it waits until the
// placement's revision exceeds it, or until ?wait= has elapsed. Then it sets indexHeader.
func (l *longRequests) block(w http.ResponseWriter, r *http.Request) error {
	wait, err := durationParam(r, "wait", defaultTimeout)
	if err != nil {
		return err
	}
	if isProxied(r) {
		wait = min(wait, maxProxiedWait)
	}
	if index := uintParam(r, "index", 0); index > 0 {
		if err := l.await(r, index, wait); err != nil {
			return err
		}
	}
	w.Header().Set(indexHeader, fmt.Sprint(l.coord.Placement().Revision))
	return nil
}

// await waits until the placement's revision exceeds index, or until wait has elapsed. It fails if
// too many requests are already waiting.
func (l *longRequests) await(r *http.Request, index uint64, wait time.Duration) error {
	exit, err := l.enterClusterWait(r)
	if err != nil {
		return err
	}
	defer exit()
	watch := l.coord.Watch()
	defer watch.Close()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case p := <-watch.C():
			if p.Revision > index {
				return nil
			}
		case <-timer.C:
			return nil
		case <-l.closed:
			return nil
		case <-r.Context().Done():
			return nil
		}
	}
}
