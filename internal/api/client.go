package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/dns"
	"chainmail/internal/errorx"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// ErrNoEndpoint is returned if no endpoint could be reached.
var ErrNoEndpoint = errors.New("no endpoint can be reached")

// Client is an API client that fails over between the endpoints of several members. It is safe for
// concurrent use.
type Client struct {
	http  *http.Client
	token func() string
	// FailFast makes a request fail fast: it gives up after trying each endpoint once without
	// reaching any. If FailFast is false, or once a member has responded, the request is retried
	// until its context's deadline.
	FailFast bool
	// IsBulk is for commands that make many large requests, and so may cause an overload themselves.
	// Requests are then also retried after "overloaded", and the pauses between attempts grow. FailFast
	// ends with the first success, because a member that restarts must not waste the work so far.
	IsBulk bool
	// RequestTimeout limits each request with its retries, unless it is 0.
	RequestTimeout time.Duration

	hasSucceeded atomic.Bool

	mu    sync.Mutex
	bases []string // http://host:port; the first one is asked first
	// The placement that Refresh has last taken the endpoints from.
	clusterID string
	revision  uint64
}

const (
	dialTimeout  = time.Second // without the name lookup
	maxIdleConns = 64          // maximum number of idle connections per member
	retryDelay   = 20 * time.Millisecond
	maxBulkDelay = time.Second // as the Retry-After of a refusal
	// responseMargin is the time before a deadline that is kept for the response to arrive.
	responseMargin = 250 * time.Millisecond
)

// NewClient returns a client for endpoints, each host:port or a URL. transport may be nil.
func NewClient(endpoints []string, token string, transport *http.Transport) *Client {
	if transport == nil {
		transport = &http.Transport{}
	}
	if transport.DialContext == nil {
		dialer := dns.NewDialer(dialTimeout) // not closed: the Client stays usable, and lookups end by themselves
		transport.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) { return dialer.Dial(ctx, addr) }
	}
	transport.MaxIdleConnsPerHost = maxIdleConns
	// With ALPN, a cluster port refuses the protocol. Without, it would seem to refuse the certificate.
	transport.TLSClientConfig = cmp.Or(transport.TLSClientConfig.Clone(), &tls.Config{})
	transport.TLSClientConfig.NextProtos = []string{"http/1.1"}
	c := &Client{http: &http.Client{Transport: transport, CheckRedirect: checkRedirect}, token: func() string { return token }}
	c.SetEndpoints(endpoints)
	return c
}

// checkRedirect does not follow a redirect that changes the method, as that of a proxy from HTTP to HTTPS
// does. A DELETE would become a GET, and seem to succeed.
func checkRedirect(next *http.Request, earlier []*http.Request) error {
	const maxRedirects = 10
	if next.Method != earlier[0].Method || len(earlier) >= maxRedirects {
		return http.ErrUseLastResponse
	}
	return nil
}

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// SetEndpoints sets the API addresses to which requests are sent, in the order in which they are
// tried. Each is a URL, or host:port for plain HTTP.
func (c *Client) SetEndpoints(endpoints []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bases = c.bases[:0:0]
	for _, e := range endpoints {
		if !strings.Contains(e, "://") {
			e = "http://" + e
		}
		c.bases = append(c.bases, strings.TrimSuffix(e, "/"))
	}
}

// Endpoints returns the URLs to which requests are sent, in the order in which they are tried.
func (c *Client) Endpoints() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.bases)
}

// Refresh replaces the endpoints with those of the members that are up, according to the
// placement. It uses members off the ring only if none on the ring is available. It ignores a
// placement that is older than the one that it has last used.
func (c *Client) Refresh(ctx context.Context) error {
	p, err := GetPlacement.Call(ctx, c, nil)
	if err != nil {
		return err
	}
	if next := endpoints(p, c.Scheme()); len(next) > 0 && c.advanceTo(p) {
		c.SetEndpoints(next)
	}
	return nil
}

// Include replaces the endpoints with seeds and those of the members that are up in p. The endpoints that stay
// keep their order, so members are asked directly only if the seeds fail. Those may be proxies.
func (c *Client) Include(p membership.Placement, seeds []string) {
	if !c.advanceTo(p) {
		return
	}
	wanted := slices.Concat(seeds, endpoints(p, c.Scheme()))
	next := slices.DeleteFunc(c.Endpoints(), func(e string) bool { return !slices.Contains(wanted, e) })
	for _, e := range wanted {
		if !slices.Contains(next, e) {
			next = append(next, e)
		}
	}
	c.SetEndpoints(next)
}

// advanceTo records p as the newest placement, or reports that it is outdated. A restarted member
// replays its Raft log from the beginning. All members of its early placements may have left, and
// a client that went to them would never find the cluster again.
func (c *Client) advanceTo(p membership.Placement) (isCurrent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.ClusterID == c.clusterID && p.Revision < c.revision {
		return false
	}
	c.clusterID, c.revision = p.ClusterID, p.Revision
	return true
}

func endpoints(p membership.Placement, scheme string) []string {
	var on, off []string
	for _, m := range p.Members {
		switch {
		case m.HTTP == "" || m.Down:
		case membership.In(p.Base, m.ID) && membership.In(p.Target, m.ID): // excludes joining members, which may hang
			on = append(on, scheme+m.HTTP)
		default:
			off = append(off, scheme+m.HTTP)
		}
	}
	if len(on) > 0 {
		return on
	}
	return off
}

// Scheme returns the URL scheme of the first endpoint: "https://" or "http://".
func (c *Client) Scheme() string {
	if b := c.Endpoints(); len(b) > 0 && strings.HasPrefix(b[0], "https://") {
		return "https://"
	}
	return "http://"
}

// probeTimeout is how long SkipSilent waits for one endpoint.
const probeTimeout = time.Second

// SkipSilent probes the endpoints in order until one responds, and moves those that do not to the
// end of the list. The kernel still accepts connections for a frozen member, so a real request to
// that member would use up its whole timeout.
func (c *Client) SkipSilent(ctx context.Context) {
	bases := c.Endpoints()
	if len(bases) < 2 {
		return
	}
	wait := probeTimeout
	if end, bounded := ctx.Deadline(); bounded {
		wait = min(wait, time.Until(end)/time.Duration(len(bases)+1)) // leaves time for the request
	}
	for _, base := range bases {
		try, done := context.WithTimeout(ctx, wait)
		resp, err := c.send(try, http.MethodGet, base, base+Livez.Path(), nil, nil)
		if err == nil {
			io.Copy(io.Discard, resp.Body) // keeps the connection usable
			resp.Body.Close()
		}
		done()
		if err == nil && !isGatewayFailure(resp.StatusCode) { // any answer of a member will do
			return
		}
		c.demote(base)
	}
}

// demote moves a failed endpoint to the end of the list, so that the next attempt goes to another
// member. It does nothing unless the endpoint is still the first.
func (c *Client) demote(base string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.bases) > 1 && c.bases[0] == base {
		c.bases = append(slices.Clone(c.bases[1:]), base)
	}
}

// retryPolicy says when a client may send a request again.
type retryPolicy uint8

const (
	retryIfNotExecuted retryPolicy = iota // only if it certainly had no effect
	retryAlways                           // also after an unknown outcome, because it is idempotent
	retryWithKey                          // likewise, because the client adds a request ID
	retrySetting                          // likewise, because the client adds seenParameter; see membership.Command.Setting
)

// do sends a request with in as its JSON body, and decodes the JSON response into out. Either may
// be nil, or binary; see binaryBody. Route.Call describes its retries and errors.
func (c *Client) do(ctx context.Context, method, path string, retry retryPolicy, in, out any) error {
	if c.RequestTimeout > 0 {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, c.RequestTimeout)
		defer done()
	}
	err := c.doWithRetries(ctx, method, path, retry, in, out)
	if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return errorx.WithCause(err, ctx.Err())
	}
	return err
}

// sharedRequest is what the attempts of one request have in common.
type sharedRequest struct {
	id   string // the request ID; empty before the first attempt
	seen uint64 // the value of seenParameter; 0 before the first attempt
}

type sharedRequestKey struct{}

// WithOneRequest returns a context whose calls are attempts of one request, which the caller makes one after the
// other. An abandoned attempt then has no effect after a later one, and a later one undoes no other request.
func WithOneRequest(ctx context.Context) context.Context {
	return context.WithValue(ctx, sharedRequestKey{}, &sharedRequest{})
}

// sharedRequestOf returns the request of WithOneRequest, or else a new one.
func sharedRequestOf(ctx context.Context) *sharedRequest {
	if shared, ok := ctx.Value(sharedRequestKey{}).(*sharedRequest); ok {
		return shared
	}
	return &sharedRequest{}
}

// doWithRetries sends a request to the endpoints in turn until it succeeds, fails with an error
// that is not retryable, or runs out of time.
func (c *Client) doWithRetries(ctx context.Context, method, path string, retry retryPolicy, in, out any) error {
	id, isRepeat := "", false
	if retry == retryWithKey {
		shared := sharedRequestOf(ctx)
		isRepeat = shared.id != ""
		if !isRepeat {
			shared.id = coordinator.NewKey()
		}
		id = shared.id
	}
	began, uncertain := time.Now(), false // uncertain: an attempt may have taken effect
	payload, isBinary := in.(binaryBody)
	if in != nil && !isBinary {
		var err error
		if payload, err = json.Marshal(in); err != nil {
			return err
		}
	}
	deadline, bounded := ctx.Deadline()
	minAttempt := min(2*responseMargin, time.Until(deadline)/4)
	tried, delay := 0, retryDelay
	var memberErr error // last error from a member; more useful than a timeout or a connection error
	for {
		bases := c.Endpoints()
		if len(bases) == 0 {
			return ErrNoEndpoint
		}
		h := http.Header{}
		if isBinary {
			h.Set("Content-Type", binaryMedia)
		}
		if key := optionsOf(ctx).IdempotencyKey; id != "" && key != "" {
			// The header name is in lower case on purpose. If net/http sees the canonical name, it
			// retries the request itself after a lost connection, and reports only the error of
			// the last attempt.
			h[strings.ToLower(idHeader)] = []string{key}
		}
		if member := optionsOf(ctx).Member; member != "" {
			h.Set(memberHeader, member)
		}
		switch {
		case id == "":
		case uncertain || isRepeat: // an age above 0 marks a repeat
			h.Set(attemptHeader, id+" "+max(time.Since(began), time.Nanosecond).String())
		default:
			h.Set(attemptHeader, id+" 0s")
		}
		err := c.attempt(ctx, method, bases[0], path, h, payload, out)
		if err == nil {
			c.hasSucceeded.Store(true)
			return nil
		}
		if !mayRetry(err, retry) && !c.waitsOut(err) {
			return unknownIf(uncertain, err)
		}
		if c.waitsOut(err) && !uncertain {
			began = time.Now() // refused attempts must not use up the time for which a repeat is recognized
		}
		if p := (*Problem)(nil); errors.As(err, &p) {
			// Without an ID, only an idempotent request is retried after an unknown outcome, so its
			// earlier attempts do not matter.
			uncertain = uncertain || id != "" && p.UnknownOutcome
			memberErr = err
		} else if memberErr != nil {
			err = memberErr
		}
		c.demote(bases[0])
		if memberErr != nil && bounded && time.Until(deadline) < minAttempt {
			// It is too late for another attempt, at any endpoint. Its timeout would hide this error,
			// and leave the outcome of a write unknown.
			return unknownIf(uncertain, memberErr)
		}
		tried++
		if tried < len(bases) && ctx.Err() == nil { // pause only after each endpoint has been tried
			continue
		}
		tried = 0
		// Without a deadline, nothing would end the retries, so each endpoint gets only one attempt.
		if !bounded || c.failsFast() && errors.Is(err, ErrNoEndpoint) {
			return unknownIf(uncertain, err)
		}
		if !syncx.Sleep(ctx, delay) {
			return unknownIf(uncertain, err)
		}
		delay = c.nextDelay(delay, deadline)
	}
}

func (c *Client) failsFast() bool { return c.FailFast && (!c.IsBulk || !c.hasSucceeded.Load()) }

// waitsOut reports whether err is an overload after which c retries. The request has not run.
func (c *Client) waitsOut(err error) bool { return c.IsBulk && errors.Is(err, rpc.ErrOverloaded) }

// nextDelay returns the pause between two attempts that follows the pause last.
func (c *Client) nextDelay(last time.Duration, deadline time.Time) time.Duration {
	if !c.IsBulk {
		return retryDelay
	}
	// It is random, so that concurrent batches do not collide again. It leaves time for another attempt.
	return max(min(last+rand.N(2*last), maxBulkDelay, time.Until(deadline)/2), retryDelay)
}

// unknownIf turns err, the error of a request's last attempt, into an unknown-outcome error if an
// earlier attempt may have taken effect (uncertain is true). An error from the actor's handler is
// kept, because it makes the outcome certain.
func unknownIf(uncertain bool, err error) error {
	var p *Problem
	if !uncertain || errors.As(err, &p) && (p.UnknownOutcome || slices.Contains(handlerCodes, p.Code)) {
		return err
	}
	return problem("unknown-outcome", "repeated: %v", err)
}

// handlerCodes are the API error codes that only an actor's handler produces. They prove that a
// call has run, so its outcome is known.
var handlerCodes = []string{"handler-failed", "not-found", "stamp-mismatch", "duplicate", "compacted"}

// mayRetry reports whether a request that failed with err may be retried, possibly at another
// member.
func mayRetry(err error, retry retryPolicy) bool {
	var p *Problem
	switch {
	case errors.As(err, new(*errNotSent)):
		return true
	case !errors.As(err, &p) || p.Expired:
		return false
	case p.Code == "unavailable" || p.Code == "closed":
		return true
	case p.Code == "no-leader" || p.UnknownOutcome:
		return retry != retryIfNotExecuted
	}
	return false
}

// attempt sends the request once, to the endpoint base, and decodes the response into out.
func (c *Client) attempt(ctx context.Context, method, base, path string, h http.Header, payload []byte, out any) error {
	target := base + path
	short := false // the deadline is too close to expect a response
	if d, ok := ctx.Deadline(); ok {
		mark := "?"
		if strings.Contains(path, "?") {
			mark = "&"
		}
		left := time.Until(d)
		short = left < responseMargin
		left -= min(responseMargin, left/10) // so that the member's answer comes before the deadline
		target += mark + "timeout=" + max(left, time.Millisecond).String()
	}
	resp, err := c.send(ctx, method, base, target, h, payload)
	var b []byte
	if err == nil {
		defer resp.Body.Close()
		if b, err = io.ReadAll(resp.Body); err != nil {
			err = sendError(method, path, base, err)
		}
	}
	if p := (*Problem)(nil); errors.As(err, &p) && short {
		// A member that had so little time does not count as unresponsive.
		p.Silent = false
	}
	if err != nil {
		return err
	}
	if resp.StatusCode == http.StatusRequestEntityTooLarge && h.Get(encodingHeader) == "" && decodeProblem(b) == nil {
		// Compressed, base64 takes hardly more than its bytes, so the body may fit the proxy's limit.
		h.Set(encodingHeader, gzipEncoding)
		return c.attempt(ctx, method, base, path, h, compress(payload), out)
	}
	if resp.StatusCode >= 300 {
		return responseError(method, path, base, resp, b)
	}
	if out == nil {
		return nil
	}
	if body, ok := out.(*binaryBody); ok {
		*body = b
		return nil
	}
	if err := json.Unmarshal(b, out); err != nil {
		return fmt.Errorf("answer of %s: %w", base, err)
	}
	return nil
}

// binaryBody is the body of a request or a response of the type binaryMedia.
type binaryBody []byte

const binaryMedia = "application/octet-stream"

// modifies reports whether a request may modify state. Some use POST only because they have a body.
func modifies(method, path string) bool {
	path, _, _ = strings.Cut(path, "?")
	// A key or an actor's method may end with the same text.
	isPlan := method == http.MethodPost && strings.HasSuffix(path, ":plan") && !strings.HasPrefix(path, actorsPath)
	return method != http.MethodGet && !isPlan && path != readSnapshotPath
}

// send sends one HTTP request to one endpoint, with the client's bearer token and without retries.
// The caller closes the response body.
func (c *Client) send(ctx context.Context, method, base, target string, h http.Header, payload []byte) (*http.Response, error) {
	var isConnecting atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { isConnecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { isConnecting.Store(false) },
	})
	r, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(payload))
	if err != nil {
		return nil, problem("bad-request", "%v", err)
	}
	maps.Copy(r.Header, h)
	if token := c.token(); token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := c.http.Do(r)
	if err != nil && isConnecting.Load() {
		err = connectError{err}
	}
	if err != nil {
		return nil, sendError(method, strings.TrimPrefix(target, base), base, err)
	}
	return resp, nil
}

// withGrowingTimeout calls f, and retries at the next endpoint while f times out or fails with
// rpc.ErrUnavailable. The timeout of an attempt starts at the duration wait and doubles with each
// retry, so that slow members eventually succeed. maximum limits the total time.
func (c *Client) withGrowingTimeout(ctx context.Context, wait, maximum time.Duration, f func(ctx context.Context) error) error {
	ctx, done := context.WithTimeout(ctx, min(maximum, cmp.Or(c.RequestTimeout, maximum)))
	defer done()
	var memberErr error // last error from a member; more useful than a timeout
	for ; ; wait *= 2 {
		bases := c.Endpoints() // the first is demoted if the attempt fails, even if f went on to others
		try, done := context.WithTimeout(ctx, wait)
		err := f(try)
		done()
		if errors.As(err, new(*Problem)) {
			memberErr = err
		}
		waits := errors.Is(err, rpc.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded) || c.waitsOut(err)
		if !waits {
			return err
		}
		if end, _ := ctx.Deadline(); time.Until(end) < responseMargin {
			return cmp.Or(memberErr, err)
		}
		if len(bases) > 0 {
			c.demote(bases[0])
		}
	}
}
