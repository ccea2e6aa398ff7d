package httpapi_test

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/server/httpapi"
	"chainmail/topic"
	"chainmail/workflow"
)

type account struct{ Cents int }

// bank is a program whose methods credit and balance have the options of newBank.
type bank struct {
	accounts *actor.Type[account]
	credit   *actor.Method[int, int]
	balance  *actor.Method[actor.None, account]
}

func newBank(opts ...actor.MethodOption) bank {
	accounts := actor.NewType("account", actor.Options[account]{})
	credit := actor.Handle(accounts, "credit", func(_ context.Context, a *account, cents int) (int, error) {
		a.Cents += cents
		return a.Cents, nil
	}, opts...)
	return bank{accounts, credit, actor.Getter(accounts, opts...)}
}

func (b bank) wantCents(t *testing.T, c *chainmailtest.Cluster, want int) {
	t.Helper()
	c.Skip(0)
	got, err := b.balance.Ask(t.Context(), c, "eve", actor.None{})
	if got.Cents != want || err != nil && !errors.Is(err, rpc.ErrNotFound) {
		t.Errorf("got %d cents and the error %v, want %d", got.Cents, err, want)
	}
}

// permits reports whether a token, which is "all" or a list of TYPE.METHOD, allows a call.
func permits(token, typ, method string) bool {
	return token == "all" || slices.Contains(strings.Fields(token), typ+"."+method)
}

// withMember runs f with a single member, whose clients and HTTP API take the tokens of permits.
func withMember(t *testing.T, f func(*testing.T, *chainmailtest.Cluster, http.Handler), types ...actor.Registered) {
	configure := func(_ int, c *chainmail.Config) {
		c.AllowClient = func(_, token string) func(typ, method string) bool {
			return func(typ, method string) bool { return permits(token, typ, method) }
		}
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Replicas: 1, Types: types, Config: configure})
		f(t, c, handlerOf(c.Node(0)))
	})
}

func handlerOf(n *chainmail.Node) http.Handler {
	return httpapi.New(n, httpapi.Options{Allow: func(r *http.Request) httpapi.Right {
		token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
		if token == "writer" {
			return httpapi.Write
		}
		if permits(token, r.PathValue("type"), cmp.Or(r.PathValue("method"), path.Base(r.URL.Path))) {
			return httpapi.Operate
		}
		return httpapi.Open
	}})
}

func clientWith(c *chainmailtest.Cluster, token string) *client.Client {
	return c.Client(func(cfg *client.Config) { cfg.Token = token })
}

func errorOf[T any](_ T, err error) error { return err }

// post returns the answer to a request as an error, unless its status is 200.
func post(t *testing.T, h http.Handler, path, token, body string) error {
	t.Helper()
	if w, text := send(t, h, "POST", path, token, body); w.Code != http.StatusOK {
		return fmt.Errorf("status %d: %s", w.Code, text)
	}
	return nil
}

// wantError checks that the text of err contains want, or that err is nil if want is "".
func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

func panicOf(f func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()
	f()
	return nil
}

const (
	creditJob = `{"expression": "@daily", "type": "account", "key": "eve", "method": "credit", "message": 1}`
	isPrivate = "is private"
)

func TestPrivateMethodsAreClosedToOutsiders(t *testing.T) {
	b := newBank(actor.Private)
	gift := actor.Handle(b.accounts, "gift", func(ctx context.Context, _ *account, cents int) (int, error) {
		_, err := b.credit.Ask(ctx, actor.Node(ctx), "eve", cents)
		return 0, errors.Join(err, actor.Send(ctx, b.credit, "eve", cents))
	})
	refund := workflow.New("refund", func(ctx workflow.Context, cents int) (int, error) {
		return workflow.Call(ctx, "pay", b.credit, "eve", cents)
	}, workflow.Options{})
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		ctx, outsider, once := t.Context(), clientWith(c, "all"), rpc.WithIdempotencyKey("once")
		wantError(t, errorOf(gift.Ask(ctx, outsider, "bob", 10)), "")
		wantError(t, errorOf(refund.Run(ctx, outsider, "1", 100)), "")
		wantError(t, errorOf(b.credit.Ask(ctx, c, "eve", 1000, once)), "")
		wantError(t, cron.Schedule(ctx, c, "own", "@daily", "", b.credit, "eve", 10000), "")

		wantError(t, errorOf(b.credit.Ask(ctx, outsider, "eve", 1)), isPrivate)
		wantError(t, errorOf(b.credit.Ask(ctx, outsider, "eve", 1000, once)), isPrivate)
		wantError(t, b.credit.Tell(ctx, outsider, "eve", 1), isPrivate)
		wantError(t, errorOf(b.balance.Ask(ctx, outsider, "eve", actor.None{})), isPrivate)
		wantError(t, cron.Schedule(ctx, outsider, "job", "@daily", "", b.credit, "eve", 1), isPrivate)
		wantError(t, errorOf(cron.Run.Ask(ctx, outsider, "own", actor.None{}, once)), isPrivate)
		wantError(t, post(t, h, "/v1/actors/account/eve/credit", "writer", "1"), isPrivate)
		wantError(t, post(t, h, "/v1/actors/cron/job/set", "writer", creditJob), isPrivate)
		wantError(t, post(t, h, "/v1/actors/cron/own/run", "writer", ""), isPrivate)
		wantError(t, panicOf(func() { httpapi.Method(c, b.credit) }), isPrivate)
		c.Skip(24 * time.Hour)
		b.wantCents(t, c, 11120)

		for _, path := range []string{"/v1/openapi.json", "/v1/types", "/v1/actors/account/eve/nothing"} {
			_, text := send(t, h, "GET", path, "all", "")
			if strings.Contains(text, "credit") || !strings.Contains(text, "gift") {
				t.Errorf("%s: got %.200s, want only the public methods", path, text)
			}
		}
	}, b.accounts, refund, cron.Type)
}

func TestOperatorCallsPrivateMethods(t *testing.T) {
	b := newBank(actor.Private)
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		for path, body := range map[string]string{"account/eve/credit": "10", "cron/job/set": creditJob} {
			wantError(t, post(t, h, "/v1/actors/"+path, "all", body), "")
		}
		wantError(t, post(t, h, "/v1/actors/cron/job/run", "all", ""), "")
		wantError(t, post(t, h, "/v1/actors/account/eve/get", "all", ""), "")
		wantError(t, post(t, h, "/v1/actors/account/eve/get", "writer", ""), isPrivate)
		b.wantCents(t, c, 11)
	}, b.accounts, cron.Type)
}

func TestRolloutOpensNoPrivateMethod(t *testing.T) {
	older, newer := newBank(), newBank(actor.Private)
	var isUpgraded atomic.Bool
	configure := func(_ int, c *chainmail.Config) {
		c.Types = []actor.Registered{older.accounts, cron.Type}
		if isUpgraded.Load() {
			c.Types[0] = newer.accounts
		}
	}
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, c := t.Context(), chainmailtest.New(t, chainmailtest.Options{Config: configure})
		outsider, upgraded := c.Client(), (c.Owner("account", "eve")+1)%c.Len()
		wantError(t, cron.Schedule(ctx, outsider, "job", "@daily", "", older.credit, "eve", 1), "")
		isUpgraded.Store(true)
		c.Restart(upgraded)
		c.Settle()
		wantError(t, errorOf(older.credit.Ask(ctx, outsider, "eve", 1)), isPrivate)
		q := protocol.Request{Key: protocol.Key{Type: "account", Name: "eve"}, Method: "credit", Body: []byte{1},
			IsExternal: true}
		for i := range c.Len() {
			wantError(t, post(t, handlerOf(c.Node(i)), "/v1/actors/account/eve/credit", "writer", "1"), isPrivate)
			// A member whose placement is behind would let these pass.
			for _, q.IdempotencyKey = range []string{"", fmt.Sprint(i)} {
				var r protocol.Result
				wantError(t, member.Of(c.Node(i)).Caller.Router.Exchange(ctx, &q, time.Time{}, &r), "")
				wantError(t, calls.ResultError(q.Key, q.Method, &r), isPrivate)
			}
		}
		c.Skip(24 * time.Hour)
		older.wantCents(t, c, 0)

		isUpgraded.Store(false)
		c.Restart(upgraded)
		c.Settle()
		wantError(t, errorOf(older.credit.Ask(ctx, outsider, "eve", 1)), "")
	})
}

func TestJobNeedsPermissionForItsMethod(t *testing.T) {
	b := newBank()
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		const both, missing = "cron.set account.credit", "ask account.credit"
		ctx, scheduler := t.Context(), clientWith(c, "cron.set")
		job := cron.Job{Expression: "@daily", Type: "account", Key: "eve", Method: "credit", Body: []byte{1}}
		wantError(t, errorOf(cron.Set.Ask(ctx, scheduler, "a", job)), missing)
		wantError(t, errorOf(cron.Set.Ask(ctx, scheduler, "b", job, rpc.WithIdempotencyKey("b"))), missing)
		wantError(t, cron.Schedule(ctx, scheduler, "c", "@daily", "", cron.Set, "d", job), "cannot set another job")
		wantError(t, post(t, h, "/v1/actors/cron/e/set", "cron.set", creditJob), "status 401")
		wantError(t, errorOf(cron.Set.Ask(ctx, clientWith(c, both), "f", job)), "")
		wantError(t, post(t, h, "/v1/actors/cron/g/set", both, creditJob), "")
		c.Skip(24 * time.Hour)
		b.wantCents(t, c, 2)
	}, b.accounts, cron.Type)
}

func TestSubscribeAndSeekAreSeparatePermissions(t *testing.T) {
	b, events := newBank(), topic.New[int]("events", topic.Options{Partitions: 1})
	on := topic.Handle(events, b.accounts, func(ctx context.Context, _ *account, e topic.Event[int]) error {
		return actor.Send(ctx, b.credit, e.Key, e.Value)
	})
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		const subscribe, seek, main = "events.subscribe", "events.seek", `{"type": "account", "key": "main"`
		ctx, oldest := t.Context(), topic.Offsets{0: 0}
		wantError(t, on.Subscribe(ctx, clientWith(c, subscribe), "main"), "")
		wantError(t, events.PublishBatch(ctx, c, []topic.Record[int]{{Key: "eve", Value: 100}}), "")
		b.wantCents(t, c, 100)
		wantError(t, on.Seek(ctx, clientWith(c, subscribe), "main", oldest), seek)
		wantError(t, on.Seek(ctx, clientWith(c, seek), "other", oldest), subscribe)
		wantError(t, post(t, h, "/v1/topics/events/subscribe", subscribe, main+`}`), "")
		wantError(t, post(t, h, "/v1/topics/events/subscribe", subscribe, main+`, "offsets": "oldest"}`), "status 401")
		wantError(t, post(t, h, "/v1/actors/events/0/subscribe", subscribe, main+`, "offset": 0}`), "has subscribed already")
		b.wantCents(t, c, 100)
		wantError(t, on.Seek(ctx, clientWith(c, seek), "main", oldest), "")
		b.wantCents(t, c, 200)
	}, b.accounts, events)
}

func TestReadersSeeNoMetadata(t *testing.T) {
	const word = "s3cret"
	b, events := newBank(), topic.New[int]("events", topic.Options{Partitions: 1})
	fail := actor.Handle(b.accounts, "fail", func(context.Context, *account, int) (int, error) {
		return 0, rpc.ErrRejected
	})
	spread := actor.Handle(b.accounts, "spread", func(ctx context.Context, _ *account, n int) (int, error) {
		ctx = actor.WithMetadata(ctx, actor.Metadata(ctx))
		return 0, errors.Join(actor.Send(ctx, fail, "bob", n), actor.Send(ctx, fail, "bob", n, actor.Delay(time.Hour)),
			events.Publish(ctx, "eve", n))
	})
	hasSecret := func(text string) bool {
		return strings.Contains(text, word) || strings.Contains(text, base64.StdEncoding.EncodeToString([]byte(word)))
	}
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		// One of the three words is aligned for base64.
		ctx := actor.WithMetadata(t.Context(), map[string]string{"token": strings.Repeat(word+" ", 3)})
		wantError(t, errorOf(spread.Ask(ctx, c, "eve", 1, rpc.WithIdempotencyKey("once"))), "")
		c.Skip(0)
		backup, err := member.Of(c.Node(0)).List(t.Context(),
			raw.ListQuery{Type: "account", Backup: true, Prefix: "eve"})
		if err != nil || !hasSecret(fmt.Sprintf("%s", backup.Items[0].Pages)) {
			t.Fatalf("got the backup %v and the error %v, want stored metadata", backup, err)
		}
		for _, path := range []string{"actors?type=account", "actors?type=events", "copies/account/eve", "overview",
			"messages?dead=true", "messages?type=account&key=eve", "topics/events/read?backward=true",
			"topics/feed/read?backward=true"} {
			w, text := send(t, h, "GET", "/v1/"+path, "all", "")
			if w.Code != http.StatusOK || hasSecret(text) {
				t.Errorf("%s: got %d %.500s, want no metadata", path, w.Code, text)
			}
		}
		for _, typ := range []string{"account", "events", "feed"} { // a client gets raw pages
			reader := calls.Of(clientWith(c, "all"))
			page, err := calls.ListPage(t.Context(), reader, calls.ListQuery{Type: typ, Limit: 1})
			if err != nil || hasSecret(fmt.Sprintf("%s", page.Items[0].Pages)) {
				t.Errorf("list %s: got %v and the error %v, want no metadata", typ, page, err)
			}
		}
	}, b.accounts, events, topic.NewFeed("feed", b.accounts, topic.Options{Partitions: 1}))
}

func TestReadersSeeNoHiddenFieldOfAJobOrAnInput(t *testing.T) {
	type order struct {
		Card   string `json:"-" cbor:"card"`
		IsLast bool
	}
	const word = "s3cret"
	secret := order{Card: strings.Repeat(word+" ", 3)} // one of the three words is aligned for base64
	flow := workflow.New("order", func(_ workflow.Context, o order) (int, error) {
		if !o.IsLast {
			return 0, workflow.ContinueAsNew(order{o.Card, true})
		}
		return len(o.Card), nil
	}, workflow.Options{Private: true})
	withMember(t, func(t *testing.T, c *chainmailtest.Cluster, h http.Handler) {
		ctx := t.Context()
		wantError(t, cron.Schedule(ctx, c, "job", "@daily", "", flow.Starter, "daily", secret), "")
		c.Skip(24 * time.Hour)
		for _, typ := range []string{"cron", "order"} {
			watcher := calls.Of(clientWith(c, typ+".watch"))
			page, err := calls.ListPage(ctx, watcher, calls.ListQuery{Type: typ, Limit: 1})
			if err != nil || len(page.Items) != 1 {
				t.Fatalf("list %s: got %v and the error %v, want one key", typ, page, err)
			}
			_, listed := send(t, h, "GET", "/v1/actors?type="+typ, "all", "")
			seen := fmt.Sprintf("%s %s", page.Items[0].Pages, listed)
			if strings.Contains(seen, word) || strings.Contains(seen, base64.StdEncoding.EncodeToString([]byte(word))) {
				t.Errorf("list %s: got %q, want no card", typ, seen)
			}
		}
		id := "daily/" + c.Now().UTC().Truncate(24*time.Hour).Format(time.RFC3339)
		if got, err := flow.Run(ctx, c, id, secret); got != len(secret.Card) {
			t.Errorf("the run got a card of %d bytes and the error %v, want %d", got, err, len(secret.Card))
		}
	}, flow, cron.Type)
}
