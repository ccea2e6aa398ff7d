package inprocess

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

var once = rpc.WithIdempotencyKey("once")

func TestDeletePairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"TTL": func(p *pair, key string) {
			p.write(key, edit{Add: 1, TTL: time.Minute})
			p.write(key, edit{Deletes: true})
			p.write(key, edit{Add: 2})
			p.Skip(time.Minute)
			p.wantSum(key, 2)
			p.Skip(cardTTL)
			p.wantSum(key, -1)
		},
		"message": func(p *pair, key string) { // the cursor of the receiver outlives its state
			p.post("sender", order{To: key, Edits: []edit{{Add: 1}, {Deletes: true}, {Add: 2}, {Deletes: true}}})
			p.wantSum(key, -1)
			p.want("changes", p.changes(key), []int{1, -1, 2, -1})
		},
		"workflow": func(p *pair, key string) {
			p.write(key, edit{Add: 1})
			p.startJob("run", key, edit{Deletes: true}, edit{Add: 2})
			p.write(key, edit{Add: 4}) // the replay must not delete this
			p.want("output", p.finishJob("run"), 6)
		},
		"topic": func(p *pair, key string) { // the events are in one batch
			p.publish(key, edit{Add: 1}, edit{Deletes: true}, edit{Add: 2})
			must(0, p.onLog.Subscribe(p.ctx, p, key))
			p.wantSum(key, 2)
		},
		"import": func(p *pair, key string) {
			rows := cardRows(key, 1, "a", "b")
			p.importCards(keeping, rows[:2])
			p.write(key, edit{Deletes: true})
			p.importCards(keeping, rows[2:]) // the rest of the log must not create the key
			p.wantSum(key, -1)
			p.importCards(keeping, cardRows(key, 2, "c"))
			p.wantSum(key, 2)
			p.wantNotes(key, "c")
		},
	})
}

func TestTTLPairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"idempotency key": func(p *pair, key string) {
			p.write(key, edit{Add: 1}, once)
			p.Skip(cardTTL / 2)
			p.write(key, edit{Add: 1}, once)
			p.Skip(cardTTL / 2)
			p.want("a repeat after the expiry", p.write(key, edit{Add: 1}, once), 1)
			p.wantSum(key, -1)

			p.write(key, edit{Add: 1, TTL: time.Second})
			time.Sleep(time.Second) // the key has expired, and is not deleted yet
			p.want("a call at the expiry", p.write(key, edit{Add: 2}, rpc.WithIdempotencyKey("other")), 2)
		},
		"message": func(p *pair, key string) {
			p.write(key, edit{Add: 1})
			p.post("sender", order{To: key, Edits: []edit{{Add: 2}}, Delay: cardTTL / 2})
			p.post("sender", order{To: key, Edits: []edit{{Add: 4}}, Delay: 2 * cardTTL})
			p.Skip(cardTTL + time.Minute)
			p.wantSum("sender", -1)
			p.wantSum(key, 3) // the first message has renewed its TTL
			p.Skip(cardTTL)
			p.wantSum(key, 4)
		},
		"restore": func(p *pair, key string) {
			p.write(key, edit{Add: 1, TTL: time.Hour})
			p.Skip(0) // otherwise the backup may have the feed's message, which the restore would send again
			saved := p.backup("card", key, 0)
			p.write(key, edit{Add: 1, TTL: 9 * time.Hour})
			p.Skip(time.Hour - time.Minute)
			p.restore("card", key, saved)
			p.wantSum(key, 1)
			p.Skip(time.Minute)
			p.want("changes, without a read of the key", p.changes(key), []int{1, 2, 1, -1})
			p.restore("card", key, saved)
			p.wantSum(key, -1)
		},
	})
}

func TestWatchPairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"index": func(p *pair, key string) {
			p.write("holder", edit{Mail: "taken"})
			sums := p.watch(key)
			p.write(key, edit{Add: 1, Mail: "own"})
			p.wantDuplicate(key, edit{Add: 2, Mail: "taken"})
			p.wantDuplicate("other", edit{Mail: "own"}) // asks the watched key
			p.want("changes", sums(), []int{1})
		},
		"idempotency key": func(p *pair, key string) {
			sums := p.watch(key)
			p.write(key, edit{Add: 1}, once)
			p.want("changes", sums(), []int{1})
			p.write(key, edit{Add: 1}, once)
			p.want("changes by the repeat", sums(), []int{})
		},
		"message": func(p *pair, key string) {
			p.write("sender", edit{Add: 9})
			sent, received := p.watch("sender"), p.watch(key)
			p.post("sender", order{To: key, Edits: []edit{{Add: 1}, {Add: 2}, {Add: 4}}})
			p.wantWatched(received(), 1, 3, 7)
			p.want("changes of the sender", sent(), []int{})
		},
		"workflow": func(p *pair, key string) {
			sums := p.watch(key)
			p.startJob("run", key, edit{Add: 1}, edit{Add: 2})
			p.finishJob("run")
			p.wantWatched(sums(), 1, 3)
		},
		"topic": func(p *pair, key string) {
			sums := p.watch(key)
			p.write(key, edit{Add: 1})
			p.write(key, edit{Add: 2})
			p.wantWatched(sums(), 1, 3)
			p.write(key, edit{Deletes: true})
			p.wantWatched(sums(), -1)
			p.want("changes of the feed", p.changes(key), []int{1, 3, -1})
		},
		"restore": func(p *pair, key string) { // indexing the key again is no change
			sums := p.watch(key)
			p.write(key, edit{Add: 1, Mail: "a"})
			saved := p.backup("card", key, 0)
			p.write(key, edit{Add: 2, Mail: "b"})
			p.wantWatched(sums(), 1, 3)
			p.restore("card", key, saved)
			p.want("changes by the restore", sums(), []int{1})
		},
		"import": func(p *pair, key string) {
			sums := p.watch(key)
			p.importCards(keeping, cardRows(key, 1))
			p.want("changes by a new row", sums(), []int{1})
			p.importCards(keeping, cardRows(key, 2))
			p.want("changes of a key that is kept", sums(), []int{})
			p.importCards(overwriting, cardRows(key, 3))
			p.want("changes by an overwrite", sums(), []int{3})
		},
		"erase": func(p *pair, key string) {
			p.write(key, edit{Add: 1, Mail: "a"}, once)
			sums := p.watch(key)
			p.erase(key)
			p.want("changes by the erasure", sums(), []int{-1})
			p.write(key, edit{Add: 2})
			p.want("changes afterwards", sums(), []int{2})
		},
	})
}

func TestLogPairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"index": func(p *pair, key string) {
			p.write("holder", edit{Mail: "taken"})
			p.wantDuplicate(key, edit{Note: "undone", Mail: "taken"})
			p.write(key, edit{Note: "a", Mail: "own"})
			p.wantDuplicate(key, edit{Note: "undone", Mail: "taken"})
			p.write(key, edit{Note: "b"})
			p.wantNotes(key, "a", "b")
		},
		"idempotency key": func(p *pair, key string) {
			p.write(key, edit{Note: "a"}, once)
			p.write(key, edit{Note: "a"}, once)
			p.wantNotes(key, "a")
		},
		"message": func(p *pair, key string) {
			p.post("sender", order{To: key, Edits: []edit{{Note: "a"}, {Note: "b"}}})
			p.wantNotes(key, "a", "b")
		},
		"workflow": func(p *pair, key string) {
			p.startJob("run", key, edit{Note: "a"}, edit{Note: "b"})
			p.finishJob("run")
			p.wantNotes(key, "a", "b")
		},
	})
}

func TestImportPairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"restore": func(p *pair, key string) {
			rows := cardRows(key, 1, "a", "b")
			p.importCards(keeping, rows[:2])
			unfinished := p.backup("card", key, 0)
			p.importCards(overwriting, cardRows(key, 2, "c"))
			p.restore("card", key, unfinished)
			p.wantSum(key, 1)
			_, err := p.edit.Ask(p.ctx, p, key, edit{Note: "early"})
			p.wantError("an append to the restored log", err, rpc.ErrUnavailable)
			p.importCards(keeping, rows)
			p.write(key, edit{Note: "d"})
			p.wantNotes(key, "a", "b", "d")
		},
		"erase": func(p *pair, key string) {
			p.importCards(keeping, cardRows(key, 1, "a"))
			p.want("the feed has the state and the entry", p.changes(key), []int{1, 1})
			messages := p.Any().Admin().Messages()
			must(0, messages.Pause(p.ctx)) // so the erasure is pending during the import
			p.operate("erasures/card/"+key, "")
			p.importCards(keeping, cardRows(key, 2, "b"))
			must(0, messages.Resume(p.ctx))
			p.awaitErasure(key)
			p.wantNotes(key, "b")
			p.want("the feed", p.changes(key), []int{-1, -1, -1, 2, 2})
		},
	})
}

func TestIndexPairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"idempotency key": func(p *pair, key string) {
			p.write("holder", edit{Mail: "m"})
			p.wantDuplicate(key, edit{Mail: "m"}, once)
			p.write("holder", edit{Deletes: true})
			p.wantDuplicate(key, edit{Mail: "m"}, once)
			p.write(key, edit{Mail: "m"}, rpc.WithIdempotencyKey("other"))
		},
		"message": func(p *pair, key string) {
			p.write("holder", edit{Mail: "m"})
			p.post("sender", order{To: key, Edits: []edit{{Add: 1, Mail: "m"}, {Add: 2, Mail: "n"}}})
			p.wantSum(key, 2)
			p.want("hits", p.withSum(2), key)
			p.wantDuplicate("holder", edit{Mail: "n"})
			p.want("dead letters", len(must(p.Any().Admin().Messages().List(p.ctx, admin.MessageQuery{Dead: true, Limit: 9})).Messages), 1)
		},
		"workflow": func(p *pair, key string) {
			p.write("holder", edit{Mail: "m"})
			p.startJob("run", key, edit{Add: 1, Mail: "m"})
			p.want("output", must(p.job.Result(p.ctx, p, "run")), -1)
			p.wantSum(key, -1)
		},
		"topic": func(p *pair, key string) {
			p.write("holder", edit{Mail: "m"})
			p.publish(key, edit{Add: 1}, edit{Add: 2, Mail: "m"}, edit{Add: 4})
			must(0, p.onLog.Subscribe(p.ctx, p, key))
			p.wantSum(key, 1)
			p.want("the offset of the subscriber", must(p.log.Describe(p.ctx, p)).Partitions[0].Subscribers[0].Offset, 1)
			p.write("holder", edit{Deletes: true})
			p.Skip(time.Minute)
			p.want("hits", p.withSum(7), key)
			p.want("the feed, without the undone writes", p.changes(key), []int{1, 3, 7})
		},
	})
}

func TestIdempotencyKeyPairs(t *testing.T) {
	eachPair(t, map[string]func(*pair, string){
		"message": func(p *pair, key string) {
			o, messages := order{To: key, Edits: []edit{{Add: 1}}}, p.Any().Admin().Messages()
			p.post("sender", o, once)
			must(0, messages.Pause(p.ctx))
			_, err := p.send.Ask(p.ctx, p, "sender", o, once)
			p.wantError("a repeat while delivery is paused", err, rpc.ErrUnknownOutcome)
			_, err = p.send.Ask(p.ctx, p, "sender", o, rpc.WithIdempotencyKey("other"))
			p.wantError("a new call while delivery is paused", err, rpc.ErrUnavailable)
			must(0, messages.Resume(p.ctx))
			p.post("sender", o, once)
			p.wantSum(key, 1)
		},
	})
}

// A step publishes, fails, and is retried.
func TestStepPublishesOnce(t *testing.T) {
	attempts := 0
	w := workflow.New("announce", func(ctx workflow.Context, _ int) (int, error) {
		return workflow.Step(ctx, "publish", func(ctx context.Context) (int, error) {
			records := []topic.Record[edit]{{Key: "k"}}
			err := cardsV1.log.PublishBatch(ctx, actor.Node(ctx), records, rpc.WithIdempotencyKey(workflow.StepID(ctx)))
			if attempts++; attempts == 1 {
				err = errors.New("as planned")
			}
			return attempts, err
		})
	}, workflow.Options{})
	testenv.VirtualTime(t, func(t *testing.T) {
		p := newPair(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{w}})
		p.want("attempts", must(w.Run(p.ctx, p, "run", 0)), 2)
		p.want("events", must(p.log.Describe(p.ctx, p)).Partitions[0].Next, 1)
	})
}

// A snapshot has a run whose call is under way, and one that awaits a signal. Both end in a new
// cluster, and each call takes effect once.
func TestRunsContinueAfterRestore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		from, to := newPair(t, chainmailtest.Options{Members: 1}), newPair(t, chainmailtest.Options{Members: 1})
		from.startJob("waits", "a", edit{Add: 1}, edit{Add: 2})
		for _, p := range []*pair{from, to} {
			must(0, p.Any().Admin().Messages().Pause(p.ctx))
		}
		must(0, from.job.Start(from.ctx, from, "calls", order{To: "b", Edits: []edit{{Add: 4}, {Add: 8}}}))
		until(t, "the run has sent its call", func() bool {
			return must(from.job.Describe(from.ctx, from, "calls")).Status == workflow.Waiting
		})
		for _, typ := range []string{"job", "card"} {
			restoreAll(t, from.Cluster, to.Cluster, typ, false)
		}
		must(0, to.Any().Admin().Messages().Resume(to.ctx))
		to.want("outputs", []int{to.finishJob("waits"), to.finishJob("calls")}, []int{3, 12})
	})
}

// Each use of a feature needs one permission, and what follows from it needs none. The same holds
// after the member was replaced.
func TestPermissionPairs(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		// The token "+P" has only the permission P, and "-P" has all others.
		p := newPair(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			c.AllowClient = func(_, token string) func(typ, method string) bool {
				return func(typ, method string) bool { return (token[1:] == typ+"."+method) == (token[0] == '+') }
			}
		}})
		ctx, one := p.ctx, []edit{{Add: 1}}
		failure := func(_ any, err error) error { return err }
		uses := map[string]func(x *client.Client) error{
			"kv.put": func(x *client.Client) error { return failure(x.KV().Put(ctx, "k", nil, kv.WithTTL(time.Minute))) },
			"card.edit": func(x *client.Client) error {
				return failure(p.edit.Ask(ctx, x, "once", edit{Add: 1, Mail: "m"}, once))
			},
			"card.watch": func(x *client.Client) error {
				watched, read := failure(testenv.First(p.cards.Watch(ctx, x, "k"))), failure(testenv.First(p.notes.Read(ctx, x, "k", "")))
				p.want("the class of a read of the log", rpc.ClassOf(read), rpc.ClassOf(watched))
				return watched
			},
			"card.send":      func(x *client.Client) error { return failure(p.send.Ask(ctx, x, "k", order{To: "sent", Edits: one})) },
			"card.find:mail": func(x *client.Client) error { return failure(p.byMail.Count(ctx, x, "m")) },
			"job.start":      func(x *client.Client) error { return p.job.Start(ctx, x, "run", order{To: "called", Edits: one}) },
			"log.subscribe":  func(x *client.Client) error { return p.onLog.Subscribe(ctx, x, "told") },
			"feed.read":      func(x *client.Client) error { return failure(testenv.First(p.feed.Read(ctx, x, topic.Offsets{0: 0}))) },
			"log.publish": func(x *client.Client) error {
				return p.log.PublishBatch(ctx, x, []topic.Record[edit]{{Key: "told", Value: one[0]}})
			},
		}
		p.write("k", edit{Add: 1, Note: strings.Repeat("n", 40_000)}) // so that the feed has an event, and the log a segment
		for round := 1; round <= 2; round++ {
			for permission, use := range uses {
				p.wantError("with only "+permission, use(p.Client(func(c *client.Config) { c.Token = "+" + permission })), nil)
				p.wantError("without "+permission, use(p.Client(func(c *client.Config) { c.Token = "-" + permission })), rpc.ErrRejected)
			}
			p.Skip(time.Minute)
			_, _, err := p.Any().KV().Get(ctx, "k")
			p.wantError("the expired value", err, rpc.ErrNotFound)
			for key, sum := range map[string]int{"once": 1, "called": 1, "sent": round, "told": round} {
				p.wantSum(key, sum)
			}
			if round == 1 {
				p.Change(1, 0)
			}
		}
	})
}

// The table of routes is not the oracle here, so a route with too low a right fails this test.
func TestOperationsNeedTheRightOperate(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		p := newPair(t, chainmailtest.Options{Members: 1})
		s := api.NewServer(p.Any(), api.Options{Grants: api.Grants{
			{Token: api.HashToken("user"), Right: api.Read},
			{Token: api.HashToken("user"), Permission: api.Permission{Type: "*", Method: "*"}},
			{Token: api.HashToken("operator"), Right: api.Operate},
		}})
		defer s.Close()
		for _, route := range []string{"POST /v1/snapshot:read",
			"POST /v1/snapshot", "POST /v1/upgrade:finalize", "POST /v1/operator/losses",
			"POST /v1/changes", "POST /v1/messages:retry", "POST /v1/messages:discard", "POST /v1/erasures/kv/k"} {
			for _, token := range []string{"user", "operator"} {
				verb, path, _ := strings.Cut(route, " ")
				r, w := httptest.NewRequest(verb, "http://localhost"+path, nil), httptest.NewRecorder()
				r.Header.Set("Authorization", "Bearer "+token)
				s.ServeHTTP(w, r)
				p.want(route+" is forbidden for the "+token, w.Code == http.StatusForbidden, token == "user")
			}
		}
	})
}
