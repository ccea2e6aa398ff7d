package whole

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"syscall"
	"time"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/integration/internal/kvhistory"
	"chainmail/internal/api"
	"chainmail/rpc"
)

// route is a way to make the calls of a conditionalLoad.
type route interface {
	kvhistory.Client
	// move sends an accountCall.
	move(ctx context.Context, key string, amount int) (balance int, err error)
}

// router draws a route for each call of one caller: a member, the client, or HTTP.
type router struct {
	f     *featureRun
	name  string // begins its idempotency keys
	rnd   *rand.Rand
	calls int
	http  *api.Client
	late  sync.WaitGroup // HTTP requests whose connection broke
}

// memberScheme is the scheme of the URLs that router.RoundTrip serves. Their host is a member's ID.
const memberScheme = "member"

func newRouter(f *featureRun, name string, rnd *rand.Rand) *router {
	r := &router{f: f, name: name, rnd: rnd}
	transport := &http.Transport{}
	transport.RegisterProtocol(memberScheme, r)
	r.http = api.NewClient(nil, "", transport)
	return r
}

func (r *router) close() { r.late.Wait() }

// Route implements kvhistory.Router.
func (r *router) Route() (string, kvhistory.Client) { return r.next() }

func (r *router) next() (name string, _ route) {
	r.calls++
	all := r.f.running()
	r.rnd.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	name, through := "the client", actor.Asker(r.f.client)
	switch k := r.rnd.IntN(4); {
	case k == 0 || len(all) == 0:
	case k == 1:
		var urls []string
		for _, m := range all {
			urls = append(urls, memberScheme+"://"+m.id)
		}
		r.http.SetEndpoints(urls)
		return "HTTP at " + all[0].id, httpRoute{r.http}
	default:
		name = all[0].id
		through = all[0].node
	}
	id := ""
	if r.f.script.Keyed && r.rnd.IntN(2) == 0 {
		id = fmt.Sprintf("%s.%d", r.name, r.calls)
		name += " with an idempotency key"
	}
	return name, goRoute{through, rpc.WithIdempotencyKey(id)}
}

// maxRequestDelay is how long after its connection broke an HTTP request may still reach its member,
// as it can behind a proxy.
const maxRequestDelay = time.Second

// RoundTrip passes a request to the HTTP API of a member. Sometimes the connection of a write
// breaks, so that the client retries it. The request then arrives before or after the retry.
func (r *router) RoundTrip(q *http.Request) (*http.Response, error) {
	defer q.Body.Close()
	all := r.f.running()
	i := slices.IndexFunc(all, func(m *member) bool { return m.id == q.URL.Host })
	if i < 0 {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	body, err := io.ReadAll(q.Body)
	if err != nil {
		return nil, err
	}
	serve := func(ctx context.Context) *http.Response {
		in := httptest.NewRequestWithContext(ctx, q.Method, "http://localhost"+q.URL.RequestURI(), bytes.NewReader(body))
		in.Header = q.Header.Clone()
		return serveRequest(all[i].node, in).Result()
	}
	if q.Method == http.MethodGet || r.rnd.IntN(8) > 0 {
		return serve(q.Context()), nil
	}
	delay := pick(r.rnd, 0, time.Duration(r.rnd.Int64N(int64(maxRequestDelay))))
	r.late.Go(func() {
		time.Sleep(delay)
		serve(context.Background())
	})
	return nil, syscall.ECONNRESET
}

// httpRoute makes calls over HTTP.
type httpRoute struct{ *api.Client }

func (r httpRoute) move(ctx context.Context, key string, amount int) (balance int, err error) {
	if amount == 0 {
		err = r.Ask(ctx, accounts.Name(), key, getBalance.Name(), true, nil, &balance)
		return balance, err
	}
	err = r.Ask(ctx, accounts.Name(), key, moveBalance.Name(), false, amount, &balance)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.ErrorCode != nil && *p.ErrorCode == noFundsCode {
		return 0, errNoFunds
	}
	return balance, err
}

// goRoute makes one call through a member or the client.
type goRoute struct {
	through        actor.Asker
	idempotencyKey rpc.Option // for a write
}

func (r goRoute) Get(ctx context.Context, key string) ([]byte, string, error) {
	return kv.New(r.through).Get(ctx, key)
}

func (r goRoute) Put(ctx context.Context, key string, value []byte) (string, error) {
	return kv.New(r.through).Put(ctx, key, value, r.idempotencyKey)
}

func (r goRoute) CompareAndSwap(ctx context.Context, key, expect string, value []byte) (string, error) {
	return kv.New(r.through).CompareAndSwap(ctx, key, expect, value, r.idempotencyKey)
}

func (r goRoute) Delete(ctx context.Context, key string) (bool, error) {
	return kv.New(r.through).Delete(ctx, key, r.idempotencyKey)
}

func (r goRoute) move(ctx context.Context, key string, amount int) (int, error) {
	if amount == 0 {
		return getBalance.Ask(ctx, r.through, key, actor.None{})
	}
	return moveBalance.Ask(ctx, r.through, key, amount, r.idempotencyKey)
}
