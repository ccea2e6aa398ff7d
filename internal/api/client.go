package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/rpc"
)

// ErrNoEndpoint is returned if no endpoint could be reached.
var ErrNoEndpoint = errors.New("no endpoint can be reached")

// Client is an API client that fails over between the endpoints of several members. It is safe for
// concurrent use.
type Client struct {
	http  *http.Client
	token string
	// FailFast makes a request fail fast: it gives up after trying each endpoint once without
	// reaching any. If FailFast is false, or once a member has responded, the request is retried
	// until its context's deadline.
	FailFast bool

	mu    sync.Mutex
	bases []string // http://host:port; the first one is asked first
}

const (
	dialTimeout = time.Second
	keepIdle    = 64 // maximum number of idle connections per member
	retryPause  = 20 * time.Millisecond
	answerTime  = 250 * time.Millisecond
)

// NewClient returns a client for endpoints, each host:port or a URL. transport may be nil.
func NewClient(endpoints []string, token string, transport *http.Transport) *Client {
	if transport == nil {
		transport = &http.Transport{}
	}
	transport.DialContext = (&net.Dialer{Timeout: dialTimeout}).DialContext
	transport.MaxIdleConnsPerHost = keepIdle
	c := &Client{http: &http.Client{Transport: transport}, token: token}
	c.SetEndpoints(endpoints)
	return c
}

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// SetEndpoints replaces the endpoints.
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

// Endpoints returns the current endpoints.
func (c *Client) Endpoints() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.bases)
}

// Refresh replaces the endpoints with those of the members that are up, according to the
// placement. It uses members off the ring only if none on the ring is available.
func (c *Client) Refresh(ctx context.Context) error {
	p, err := c.Placement(ctx)
	if err != nil {
		return err
	}
	if next := endpoints(p, c.Scheme()); len(next) > 0 {
		c.SetEndpoints(next)
	}
	return nil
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

// firstWait is how long SkipSilent waits for one endpoint.
const firstWait = time.Second

// SkipSilent probes the endpoints in order until one responds, and moves those that do not to the
// end of the list. The kernel still accepts connections for a frozen member, so a real request to
// that member would use up its whole timeout.
func (c *Client) SkipSilent(ctx context.Context) {
	bases := c.Endpoints()
	if len(bases) < 2 {
		return
	}
	wait := firstWait
	if end, bounded := ctx.Deadline(); bounded {
		wait = min(wait, time.Until(end)/time.Duration(len(bases)+1)) // leaves time for the request
	}
	for _, base := range bases {
		try, done := context.WithTimeout(ctx, wait)
		resp, err := c.send(try, http.MethodGet, base, base+"/livez", nil, nil)
		if err == nil { // any answer will do
			io.Copy(io.Discard, resp.Body) // keeps the connection usable
			resp.Body.Close()
		}
		done()
		if err == nil {
			return
		}
		c.failed(base)
	}
}

// failed moves an endpoint to the end of the list, if it is still the first.
func (c *Client) failed(base string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.bases) > 1 && c.bases[0] == base {
		c.bases = append(slices.Clone(c.bases[1:]), base)
	}
}

// Do sends a request with in as its JSON body, and decodes the JSON response into out. Either may
// be nil. As long as the request was certainly not executed, Do tries the endpoints in turn: until
// ctx's deadline, or once each if ctx has none. Set again if the request is idempotent; Do then
// also retries when the outcome is unknown. A failed request returns a *Problem or an error that
// matches ErrNoEndpoint.
func (c *Client) Do(ctx context.Context, method, path string, in, out any, again bool) error {
	return c.do(ctx, method, path, "", in, out, again)
}

// do is like Do, with an optional idempotency key id. With a key, the request takes effect at most
// once, however often it is sent.
func (c *Client) do(ctx context.Context, method, path, id string, in, out any, again bool) error {
	err := c.try(ctx, method, path, id, in, out, again)
	if err != nil && ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
		return &ended{err, ctx.Err()}
	}
	return err
}

// ended is the error of a request whose context is done. errors.Is matches both the request's
// error and the context's error.
type ended struct{ err, cause error }

func (e *ended) Error() string   { return e.err.Error() }
func (e *ended) Unwrap() []error { return []error{e.err, e.cause} }

// try is the retry loop of do. It sends the request until it succeeds, fails with an error that is
// not retryable, or runs out of time.
func (c *Client) try(ctx context.Context, method, path, id string, in, out any, again bool) error {
	began, maybe := time.Now(), false // maybe: an attempt may have taken effect
	var payload []byte
	if in != nil {
		var err error
		if payload, err = json.Marshal(in); err != nil {
			return err
		}
	}
	tried := 0
	var said error // last error from a member; more useful than a timeout or a connection error
	for {
		bases := c.Endpoints()
		if len(bases) == 0 {
			return ErrNoEndpoint
		}
		h := http.Header{}
		if id != "" {
			// The header name is in lower case on purpose. If net/http sees the canonical name, it
			// retries the request itself after a lost connection, and reports only the error of
			// the last attempt.
			h[strings.ToLower(idHeader)] = []string{id}
			h.Set(ageHeader, "0s")
			h.Set(generatedKeyHeader, "true")
		}
		if maybe {
			h.Set(ageHeader, time.Since(began).String())
		}
		err := c.once(ctx, method, bases[0], path, h, payload, out)
		if err == nil {
			return nil
		}
		if !mayRetry(err, again) {
			return unknownIf(maybe, err)
		}
		if p := (*Problem)(nil); errors.As(err, &p) {
			maybe = maybe || id != "" && p.UnknownOutcome
			said = err
		} else if said != nil {
			err = said
		}
		c.failed(bases[0])
		if tried++; tried < len(bases) && ctx.Err() == nil {
			continue
		}
		tried = 0
		if c.FailFast && errors.Is(err, ErrNoEndpoint) {
			return unknownIf(maybe, err)
		}
		if _, bounded := ctx.Deadline(); !bounded {
			return unknownIf(maybe, err)
		}
		if d, _ := ctx.Deadline(); said != nil && time.Until(d) < answerTime {
			return unknownIf(maybe, said) // too late for another attempt; its timeout would hide this error
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return unknownIf(maybe, err)
		}
	}
}

// unknownIf returns the final error of a request whose last attempt failed with err. If maybe is
// set, an earlier attempt may have taken effect, so the outcome is unknown even if the last
// attempt was not executed. Only an error from the actor's handler makes the outcome certain.
func unknownIf(maybe bool, err error) error {
	var p *Problem
	if !maybe || errors.As(err, &p) && (p.UnknownOutcome || slices.Contains(handlerCodes, p.Code)) {
		return err
	}
	return problem("unknown-outcome", "repeated: %v", err)
}

// handlerCodes are the problem codes that only an actor's handler produces.
var handlerCodes = []string{"handler-failed", "not-found", "stamp-mismatch", "compacted"}

// errNotSent wraps a transport error after which the request certainly had no effect: the endpoint
// was not reached, or the request is read-only. It matches ErrNoEndpoint.
type errNotSent struct{ err error }

func (e *errNotSent) Error() string   { return e.err.Error() }
func (e *errNotSent) Unwrap() []error { return []error{ErrNoEndpoint, e.err} }

// mayRetry reports whether a request that failed with err may be retried, possibly at another
// member. again is true if the request is idempotent.
func mayRetry(err error, again bool) bool {
	var p *Problem
	var n *errNotSent
	switch {
	case errors.As(err, &n):
		return true
	case !errors.As(err, &p) || p.Expired || errors.Is(err, errCutOff):
		return false
	case p.Code == "unavailable" || p.Code == "closed":
		return true
	case p.Code == "no-leader" || p.UnknownOutcome:
		return again
	}
	return false
}

func (c *Client) once(ctx context.Context, method, base, path string, h http.Header, payload []byte, out any) error {
	target := base + path
	short := false // the deadline is too close to expect a response
	if d, ok := ctx.Deadline(); ok {
		mark := "?"
		if strings.Contains(path, "?") {
			mark = "&"
		}
		left := time.Until(d)
		short = left < answerTime
		left -= min(answerTime, left/10) // so that the member's answer comes before the deadline
		target += mark + "timeout=" + max(left, time.Millisecond).String()
	}
	resp, err := c.send(ctx, method, base, target, h, payload)
	var b []byte
	if err == nil {
		defer resp.Body.Close()
		if lines, ok := out.(*Lines); ok && resp.Header.Get("Content-Type") == "text/event-stream" {
			return lines.stream(resp.Body)
		}
		if b, err = io.ReadAll(resp.Body); err != nil {
			err = sendError(method, path, base, err)
		}
	}
	if p := (*Problem)(nil); errors.As(err, &p) && short {
		p.Silent = false
	}
	if err != nil {
		return err
	}
	if resp.StatusCode >= 300 {
		return problemIn(base, resp.Status, b, changes(method, path))
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(b, out); err != nil {
		return fmt.Errorf("answer of %s: %w", base, err)
	}
	return nil
}

// changes reports whether a request may modify state. GET and ":plan" requests do not.
func changes(method, path string) bool {
	path, _, _ = strings.Cut(path, "?")
	return method != http.MethodGet && !strings.HasSuffix(path, ":plan")
}

// problemIn decodes the Problem in the body of an error response. If the response did not come
// from the API, it derives a Problem from the status and the body. A 5xx response of that kind to
// a modifying request (changes is true) has an unknown outcome: an application's server sends one
// after a panic, and a proxy after losing its connection.
func problemIn(base, status string, body []byte, changes bool) *Problem {
	p := &Problem{}
	switch {
	case json.Unmarshal(body, p) == nil && p.Code != "":
		return p
	case strings.HasPrefix(base, "http://") && bytes.Contains(body, []byte("HTTPS")):
		// net/http rejects a plaintext request to a TLS port before the API sees it. Only the text
		// of the body shows the reason.
		return problem("needs-tls", "the API at %s uses TLS, but the request did not", strings.TrimPrefix(base, "http://"))
	}
	if changes && strings.HasPrefix(status, "5") {
		return problem("unknown-outcome", "%s answered %s: %.200s", base, status, bytes.TrimSpace(body))
	}
	if strings.HasPrefix(status, "404 ") {
		return problem("no-api", "%s does not serve the API of a cluster at this address: it answered %s", base, status)
	}
	return problem("internal", "%s answered %s: %.200s", base, status, bytes.TrimSpace(body))
}

// send sends one request with the token to one endpoint. The caller closes the response body.
func (c *Client) send(ctx context.Context, method, base, target string, h http.Header, payload []byte) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(payload))
	if err != nil {
		return nil, problem("bad-request", "%v", err)
	}
	maps.Copy(r.Header, h)
	if c.token != "" {
		r.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(r)
	if err != nil {
		return nil, sendError(method, strings.TrimPrefix(target, base), base, err)
	}
	return resp, nil
}

// CertificateRefused reports whether err means that a member aborted the TLS handshake because the
// client certificate was missing or invalid. The request was then not executed.
func CertificateRefused(err error) bool {
	var op *net.OpError // package tls has no exported type for alerts over TCP
	return errors.As(err, &op) && op.Op == "remote error" && strings.Contains(op.Err.Error(), "certificate")
}

func sendError(method, path, base string, err error) error {
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" || CertificateRefused(err) {
		return &errNotSent{fmt.Errorf("%s: %w", base, err)}
	}
	if !changes(method, path) {
		return &errNotSent{fmt.Errorf("%s: %w", base, err)}
	}
	p := problem("unknown-outcome", "%s did not answer: %v", base, err)
	p.Silent = errors.Is(err, context.DeadlineExceeded)
	return p
}

// Placement returns the placement as the queried member knows it.
func (c *Client) Placement(ctx context.Context) (membership.Placement, error) {
	var p Placement
	err := c.Do(ctx, http.MethodGet, "/v1/placement", nil, &p, true)
	return p.plain(), err
}

// Members returns the status of each member.
func (c *Client) Members(ctx context.Context) ([]admin.MemberStatus, error) {
	var m []MemberStatus
	err := c.Do(ctx, http.MethodGet, "/v1/members", nil, &m, true)
	return each(m, MemberStatus.plain), err
}

// Status returns an overview of the cluster.
func (c *Client) Status(ctx context.Context) (s Status, err error) {
	return s, c.Do(ctx, http.MethodGet, "/v1/status", nil, &s, true)
}

// Overview returns what the members are doing now.
func (c *Client) Overview(ctx context.Context) (o Overview, err error) {
	return o, c.Do(ctx, http.MethodGet, "/v1/overview", nil, &o, true)
}

// CurrentStatus is like Status, but the queried member first catches up with the leader.
func (c *Client) CurrentStatus(ctx context.Context) (s Status, err error) {
	return s, c.Do(ctx, http.MethodGet, "/v1/status?current=true", nil, &s, true)
}

// Submit starts a change. If q has no idempotency key, Submit generates one, so that retries are
// safe.
func (c *Client) Submit(ctx context.Context, q admin.ChangeRequest) (ch membership.Change, err error) {
	if q.Key == "" {
		q.Key = coordinator.NewKey()
	}
	return ch, c.Do(ctx, http.MethodPost, "/v1/changes", q, &ch, true)
}

// Plan returns what a change would do.
func (c *Client) Plan(ctx context.Context, q admin.ChangeRequest) (p admin.ChangePlan, err error) {
	return p, c.Do(ctx, http.MethodPost, "/v1/changes:plan", q, &p, true)
}

// Upgrade returns the cluster version, and what prevents raising it.
func (c *Client) Upgrade(ctx context.Context) (u membership.UpgradeStatus, err error) {
	return u, c.Do(ctx, http.MethodGet, "/v1/upgrade", nil, &u, true)
}

// FinalizeSchema finishes the rollout of the newest schema version of an actor type.
func (c *Client) FinalizeSchema(ctx context.Context, typ string) (u membership.UpgradeStatus, err error) {
	return u, c.Do(ctx, http.MethodPost, "/v1/upgrade:finalize?type="+url.QueryEscape(typ), nil, &u, true)
}

// FinalizeUpgrade raises the version of the cluster.
func (c *Client) FinalizeUpgrade(ctx context.Context) (u membership.UpgradeStatus, err error) {
	return u, c.Do(ctx, http.MethodPost, "/v1/upgrade:finalize", nil, &u, true)
}

// PlanLoss estimates the data that DeclareLost would give up. It changes nothing.
func (c *Client) PlanLoss(ctx context.Context, q admin.LossRequest) (p admin.LossPlan, err error) {
	return p, c.Do(ctx, http.MethodPost, "/v1/operator/losses:plan", q, &p, true)
}

// PlanRecovery returns the plan for re-forming the Raft cluster after the loss of a majority of
// its voters. It changes nothing.
func (c *Client) PlanRecovery(ctx context.Context) (p admin.RecoveryPlan, err error) {
	return p, c.Do(ctx, http.MethodPost, "/v1/operator/recovery:plan", nil, &p, true)
}

// Recover re-forms the Raft cluster from the surviving members. q.Plan must be the ID of a plan
// from PlanRecovery.
func (c *Client) Recover(ctx context.Context, q admin.RecoveryRequest) (r membership.Recovery, err error) {
	return r, c.Do(ctx, http.MethodPost, "/v1/operator/recovery", q, &r, false)
}

// DeclareLost permanently gives up the copies stored on the members in q. q.ExpectVersion must be
// the version from PlanLoss, which makes retries safe.
func (c *Client) DeclareLost(ctx context.Context, q admin.LossRequest) (membership.Loss, error) {
	var l Loss
	err := c.Do(ctx, http.MethodPost, "/v1/operator/losses", q, &l, true)
	return l.plain(), err
}

// Progress returns the progress of a change. An empty id means the running one.
func (c *Client) Progress(ctx context.Context, id string) (admin.ChangeProgress, error) {
	if id == "" {
		id = "running"
	}
	var p ChangeProgress
	err := c.Do(ctx, http.MethodGet, "/v1/changes/"+esc(id), nil, &p, true)
	return p.plain(), err
}

// Steer applies the action what ("pause", "resume" or "abort") to a change, and returns the
// change's new state. An empty id means the running change.
func (c *Client) Steer(ctx context.Context, id, what string) (ch membership.Change, err error) {
	if id == "" {
		id = "running"
	}
	return ch, c.Do(ctx, http.MethodPost, "/v1/changes/"+esc(id)+":"+what, nil, &ch, true)
}

// Ask calls a method of an actor with the message in, and decodes the answer into out. Set read if
// the method is read-only. Other calls get an idempotency key, so they take effect at most once
// even if they are retried at other members.
func (c *Client) Ask(ctx context.Context, typ, key, method string, read bool, in, out any) error {
	if key == "" { // no route matches an empty key
		return problem("rejected", "%s %s: the key is empty", method, typ)
	}
	if read {
		return c.Do(ctx, http.MethodGet, ActorPath(typ, key, method), in, out, true)
	}
	return c.do(ctx, http.MethodPost, ActorPath(typ, key, method), coordinator.NewKey(), in, out, true)
}

// Get returns a kv value and its stamp, or rpc.ErrNotFound.
func (c *Client) Get(ctx context.Context, key string) ([]byte, string, error) {
	var v Value
	if err := c.Ask(ctx, "kv", key, "get", true, nil, &v); err != nil {
		return nil, "", err
	}
	b, err := v.Bytes()
	return b, v.Stamp, err
}

// Put sets a kv value and returns its stamp.
func (c *Client) Put(ctx context.Context, key string, value []byte) (string, error) {
	var v Value
	err := c.Ask(ctx, "kv", key, "put", false, MakeMessage(value), &v)
	return v.Stamp, err
}

// CompareAndSwap sets a kv value if the current value has the stamp expect. An empty expect means
// that there must be no value.
func (c *Client) CompareAndSwap(ctx context.Context, key, expect string, value []byte) (string, error) {
	in, out := MakeMessage(value), Value{}
	in.Expect = &expect
	err := c.Ask(ctx, "kv", key, "cas", false, in, &out)
	return out.Stamp, err
}

// Delete removes a kv value and reports whether there was one.
func (c *Client) Delete(ctx context.Context, key string) (bool, error) {
	var d Deleted
	err := c.Ask(ctx, "kv", key, "delete", false, nil, &d)
	return d.Deleted, err
}

// Add adds delta to a counter and returns the sum.
func (c *Client) Add(ctx context.Context, key string, delta int64) (int64, error) {
	var s Sum
	err := c.Ask(ctx, "counter", key, "add", false, Delta{delta}, &s)
	return s.Sum, err
}

// Count returns a counter's sum.
func (c *Client) Count(ctx context.Context, key string) (int64, error) {
	var s Sum
	err := c.Ask(ctx, "counter", key, "get", true, nil, &s)
	return s.Sum, err
}

// List returns one page of at most limit keys of a type. The keys begin with prefix and sort after
// the key after.
func (c *Client) List(ctx context.Context, typ, prefix, after string, limit int) (p Page, err error) {
	q := url.Values{"type": {typ}, "prefix": {prefix}, "after": {after}, "limit": {fmt.Sprint(limit)}}
	return p, c.patiently(ctx, partWait, partTimeout, func(ctx context.Context) error {
		return c.Do(ctx, http.MethodGet, "/v1/actors?"+q.Encode(), nil, &p, true)
	})
}

// Stream opens a stream of server-sent events at the first endpoint, without retries. The stream
// ends when ctx is done. The caller must close it.
func (c *Client) Stream(ctx context.Context, path string) (io.ReadCloser, error) {
	bases := c.Endpoints()
	if len(bases) == 0 {
		return nil, ErrNoEndpoint
	}
	resp, err := c.send(ctx, http.MethodGet, bases[0], bases[0]+path, nil, nil)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode >= 300 {
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			return nil, sendError(http.MethodGet, path, bases[0], err)
		}
		return nil, problemIn(bases[0], resp.Status, b, false)
	}
	return resp.Body, nil
}

// pageSize is the number of keys that Each fetches with one request.
const pageSize = 500

// Each calls f for every key of a type that begins with prefix, in key order. It fails if some
// keys cannot be listed.
func (c *Client) Each(ctx context.Context, typ, prefix string, f func(Item) error) error {
	for after, more := "", true; more; {
		p, err := c.List(ctx, typ, prefix, after, pageSize)
		if err != nil {
			return err
		}
		for _, it := range p.Items {
			if err := f(it); err != nil {
				return err
			}
			after = it.Name.String()
		}
		more = p.More
	}
	return nil
}

const (
	// partWait is the timeout of the first attempt to fetch one page of a listing or snapshot.
	// After it, the client tries another member.
	partWait = time.Second
	// partTimeout is the total timeout for fetching one page. With a longer one, the command would
	// appear to hang.
	partTimeout = 30 * time.Second
)

// patiently calls f, and retries at the next endpoint while f times out or fails with
// rpc.ErrUnavailable. The first attempt has the timeout wait. The timeout doubles with each
// retry, so that slow members eventually succeed. All attempts together are limited to maximum.
func (c *Client) patiently(ctx context.Context, wait, maximum time.Duration, f func(ctx context.Context) error) error {
	ctx, done := context.WithTimeout(ctx, maximum)
	defer done()
	var said error // last error from a member; more useful than a timeout
	for ; ; wait *= 2 {
		try, done := context.WithTimeout(ctx, wait)
		err := f(try)
		done()
		if errors.As(err, new(*Problem)) {
			said = err
		}
		if waits := errors.Is(err, rpc.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded); !waits {
			return err
		}
		if end, _ := ctx.Deadline(); time.Until(end) < answerTime {
			return cmp.Or(said, err)
		}
		if bases := c.Endpoints(); len(bases) > 0 {
			c.failed(bases[0])
		}
	}
}
