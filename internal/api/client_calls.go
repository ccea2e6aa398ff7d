package api

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

var (
	// GetLocalStatus is like GetStatus, but does not wait for the other members. It is for callers that
	// do not need Status.Problems.
	GetLocalStatus = GetStatus.Query(url.Values{"local": {"true"}})
	// GetCurrentStatus is like GetLocalStatus, but the queried member first catches up with the leader.
	GetCurrentStatus = GetStatus.Query(url.Values{"local": {"true"}, "current": {"true"}})
	// GetCurrentPlacement is like GetPlacement, but the queried member first catches up with the leader.
	GetCurrentPlacement = GetPlacement.Query(url.Values{"current": {"true"}})
)

// Submit starts a membership change. If q has no idempotency key, Submit generates one, so that
// retries are safe.
func (c *Client) Submit(ctx context.Context, q admin.ChangeRequest) (membership.Change, error) {
	if q.Key == "" {
		q.Key = coordinator.NewKey()
	}
	return submitChange.Call(ctx, c, q)
}

// Progress returns the progress of a change. An empty id means the running one.
func (c *Client) Progress(ctx context.Context, id string) (admin.ChangeProgress, error) {
	return GetProgress.At(cmp.Or(id, "running")).Call(ctx, c, nil)
}

// CallOptions are the options of a Client's writes. The zero value sets none.
type CallOptions struct {
	IdempotencyKey string        // for writes to actors
	TTL            time.Duration // for writes to actors
	Member         string        // for Leave, which any other member then refuses
}

type callOptionsKey struct{}

// In attaches o to ctx, so that a Client's writes with the returned context use it.
func (o CallOptions) In(ctx context.Context) context.Context {
	return context.WithValue(ctx, callOptionsKey{}, o)
}

func optionsOf(ctx context.Context) CallOptions {
	o, _ := ctx.Value(callOptionsKey{}).(CallOptions)
	return o
}

// Ask calls a method of an actor. It sends the argument in as JSON, and decodes the answer into
// out. read must be true only for a read-only method. Other calls get an idempotency key, so they
// take effect at most once even if they are retried at other members.
func (c *Client) Ask(ctx context.Context, typ, key, method string, read bool, in, out any) error {
	if key == "" { // no route matches an empty key
		return problem("rejected", "%s %s: the key is empty", method, typ)
	}
	if read {
		return ReadActor.At(typ, key, method).target.call(ctx, c, in, out)
	}
	to := AskActor.At(typ, key, method)
	if ttl := optionsOf(ctx).TTL; ttl != 0 {
		to = to.Query(url.Values{"ttl": {ttl.String()}})
	}
	return to.target.call(ctx, c, in, out)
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

// List returns one page of at most limit keys of a type, with their states. The keys begin with
// prefix, and continue after the given last key of the previous page.
func (c *Client) List(ctx context.Context, typ, prefix, after string, limit int) (p Page, err error) {
	q := url.Values{"type": {typ}, "prefix": {prefix}, "after": {after}, "limit": {fmt.Sprint(limit)}}
	err = c.withGrowingTimeout(ctx, firstPageTimeout, pageTimeout, func(ctx context.Context) error {
		p, err = listKeys.Query(q).Call(ctx, c, nil)
		return err
	})
	return p, err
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
		return nil, responseError(http.MethodGet, path, bases[0], resp, b)
	}
	return resp.Body, nil
}

// pageSize is the number of keys that Client.Each fetches per request when it lists a type.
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
	// firstPageTimeout is the timeout of the first attempt to fetch one page of a listing or
	// snapshot. After it, the client tries another member.
	firstPageTimeout = time.Second
	// pageTimeout is the total timeout for fetching one page. With a longer one, the command would
	// appear to hang.
	pageTimeout = 30 * time.Second
)
