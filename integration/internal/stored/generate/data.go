package main

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"slices"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/actor/kv"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/integration/internal/stored/shop"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// tickets is so many calls with an idempotency key that their actor moves outcomes to records.
const tickets = 250

// writeStates writes plain states, containers, indexes and outcomes.
func (g *generator) writeStates() {
	ctx, node := g.ctx, g.Node(0)
	g.facts.Stamp = must(node.KV().Put(ctx, "greeting", []byte("hello")))
	must(node.KV().Put(ctx, "changed", []byte("before")))
	must(node.KV().Put(ctx, "deleted", []byte("before")))
	must(shop.Print.Ask(ctx, g, "printer@m0", 12))
	must(shop.Load.Ask(ctx, g, "flour", "rye"))
	must(shop.Book.Ask(ctx, g, "spring", "Europe/Oslo"))
	g.facts.HasVisit = true
	must(shop.Fill.Ask(ctx, g, "full", shop.Contents{
		First: 2,
		Lines: []string{"zero", "one", "two", "three"},
		Words: map[string]int{"": 1, "a/b": 2, "größe": -3},
		Years: map[int]string{-44: "ides", 1969: "moon"},
		Scan:  bytes.Repeat([]byte("0123456789"), 1000),
	}))

	must(shop.SetProfile.Ask(ctx, g, "ada", shop.Profile{Mail: "ada@example.com", City: "Oslo", Born: 1815}))
	must(shop.SetProfile.Ask(ctx, g, "bob", shop.Profile{Mail: "bob@example.com", City: "Oslo", Born: 1990}))
	must(shop.SetProfile.Ask(ctx, g, "cy", shop.Profile{Mail: "cy@example.com", City: "Rome", Born: 1995}))
	must(shop.SetProfile.Ask(ctx, g, "gone", shop.Profile{Mail: "gone@example.com", City: "Rome", Born: 1991}))
	must(shop.Close.Ask(ctx, g, "gone", actor.None{}, rpc.WithIdempotencyKey("close")))

	if _, err := shop.Deposit.Ask(ctx, g, "ada", -3, rpc.WithIdempotencyKey("early")); !errors.Is(err, shop.ErrOverdrawn) {
		log.Fatalf("got %v, want an overdrawn account", err)
	}
	must(shop.Deposit.Ask(ctx, g, "ada", 5, rpc.WithIdempotencyKey("first")))
	for i := range tickets {
		must(node.Counter().Add(ctx, "tickets", 1, rpc.WithIdempotencyKey(fmt.Sprint("ticket-", i))))
	}
}

// writeTimers writes all that is due after shop.Delay, apart from messages and runs.
func (g *generator) writeTimers() {
	ctx := g.ctx
	must(g.Node(0).KV().Put(ctx, "code", []byte("1234"), kv.WithTTL(shop.Delay)))
	must(shop.LogIn.Ask(ctx, g, "ada", "ada"))
	must(shop.LogIn.Ask(ctx, g, "guest", "guest"))

	due := g.facts.Began.Add(shop.Delay).In(must(time.LoadLocation(shop.Zone)))
	daily := fmt.Sprintf("%d %d * * *", due.Minute(), due.Hour())
	must(shop.Plan.Ask(ctx, g, "planner", daily))
	check(cron.Schedule(ctx, g, "report", daily, shop.Zone, shop.Write, "reports", "report"))
	check(cron.Schedule(ctx, g, "subscription", daily, shop.Zone, shop.Parcels.Starter, "daily", "milk"))

	lease := lock.Request{Holder: "ada", TTL: shop.Delay.Milliseconds()}
	g.facts.LockToken = must(lock.Acquire.Ask(ctx, g, "door", lease)).Token
	for _, data := range []string{"acknowledged", "abandoned", "waiting"} {
		must(queue.Push.Ask(ctx, g, "jobs", queue.Item{Data: data}))
	}
	taken := must(queue.Pull.Ask(ctx, g, "jobs", queue.PullRequest{Within: shop.Delay.Milliseconds(), Max: 2}))
	g.facts.TakenID = taken[0].ID
	g.facts.TakenToken = taken[0].Token
}

// writeMessages leaves a queue whose first message has run, a delayed message, and a dead letter.
func (g *generator) writeMessages() {
	lines := []string{"first", shop.LineThatWaits, shop.LineThatBreaks, "last"}
	must(shop.Post.Ask(g.ctx, g, "sender", shop.Letter{To: "receiver", Lines: lines, Replies: true}))
	must(shop.Post.Ask(g.ctx, g, "early", shop.Letter{To: "late", Lines: []string{"delayed"}, Delay: shop.Delay}))
	must(shop.Post.Ask(g.ctx, g, "unlucky", shop.Letter{To: "strict", Lines: []string{shop.LineThatDies}}))
	g.awaitLines("sender", 1)
	g.await("there is a dead letter", func() bool {
		return len(must(g.Node(0).Admin().Messages().List(g.ctx, admin.MessageQuery{Dead: true, Limit: 10})).Messages) > 0
	})
}

// writeEvents fills a segment and the tails of both partitions. One subscriber lags behind.
func (g *generator) writeEvents() {
	check(shop.OnSale.Subscribe(g.ctx, g, "fast"))
	check(shop.OnSale.Subscribe(g.ctx, g, "slow"))
	receipt := bytes.Repeat([]byte("receipt "), 25_000)
	for _, record := range []topic.Record[shop.Sale]{
		{Key: "oslo", Value: shop.Sale{Item: "apples", Receipt: receipt}},
		{Key: "oslo", Value: shop.Sale{Item: "pears", Receipt: receipt}},
		{Key: "oslo", Value: shop.Sale{Item: "plums", Receipt: receipt}},
		{Key: "oslo", Value: shop.Sale{Item: "figs"}},
		{Key: "rome", Value: shop.Sale{Item: "olives"}},
	} {
		key := rpc.WithIdempotencyKey(record.Value.Item)
		check(shop.Sales.PublishBatch(g.ctx, g, []topic.Record[shop.Sale]{record}, key))
	}
	g.awaitLines("fast", 5)
	g.awaitLines("slow", 2)
}

// writeRuns leaves runs in each status, and waiting for each kind of step.
func (g *generator) writeRuns() {
	ctx := g.ctx
	check(shop.Approved.Send(ctx, g, shop.Orders, "pending", true))
	g.startOrder("running", shop.ByStep, "pack")
	g.await("the slot is taken", func() bool { return g.world.StepIDs()["pack running"] != "" })
	g.startOrder("queued", shop.ByStep, "pack")
	g.startOrder("calling", shop.ByCall, "write")
	g.startOrder("retrying", shop.ByRetry, "retry")
	g.startOrder("sleeping", shop.ByTimer, "nap")
	check(shop.Approved.Send(ctx, g, shop.Orders, "sleeping", true, rpc.WithIdempotencyKey("approval")))
	g.startOrder("parent", shop.ByChild, "parcel")
	g.startOrder("paused", shop.ByBug, "bug")
	g.startOrder("continued", shop.ByNewRun, "decision")
	g.startOrder("raced", shop.ByRace, "race")
	check(shop.Delivered.Deliver(ctx, g, shop.Orders, "raced", "bike"))
	g.startOrder("haggled", shop.ByUpdate, "offer")
	must(shop.Haggle.Ask(ctx, g, shop.Orders, "haggled", 21, rpc.WithIdempotencyKey("offer")))
	g.startOrder("compensating", shop.ByRefunds, "decision")
	for _, id := range []string{"refused", "forgotten", "succeeded", "failed", "canceled", "terminated"} {
		g.startOrder(id, shop.Straight, "decision")
	}
	check(shop.Approved.Send(ctx, g, shop.Orders, "compensating", false))
	check(shop.Approved.Send(ctx, g, shop.Orders, "succeeded", true))
	check(shop.Approved.Send(ctx, g, shop.Orders, "failed", false))
	check(shop.Orders.Cancel(ctx, g, "canceled"))
	check(shop.Orders.Terminate(ctx, g, "terminated"))
	check(shop.Parcels.Start(ctx, g, "lost", "keys"))
	g.startOrder("skipped", shop.ByRefunds, "decision")
	check(shop.Approved.Send(ctx, g, shop.Orders, "skipped", false))
	g.await("a refund waits", func() bool { return g.world.StepIDs()["refund skipped"] != "" })
	check(shop.Orders.Skip(ctx, g, "skipped", "undo:charge"))
	g.await("run skipped has ended", func() bool { return must(shop.Orders.Describe(ctx, g, "skipped")).Status.HasEnded() })

	// These runs are named after their statuses.
	for _, status := range []workflow.Status{workflow.Pending, workflow.Running, workflow.Compensating, workflow.Paused,
		workflow.Succeeded, workflow.Failed, workflow.Canceled, workflow.Terminated} {
		g.await("a run is "+string(status), func() bool {
			return must(shop.Orders.Describe(ctx, g, string(status))).Status == status
		})
	}
}

// writeIncrement makes the changes that the full snapshot lacks.
func (g *generator) writeIncrement() {
	values := g.Node(0).KV()
	must(values.Put(g.ctx, "added", []byte("after")))
	must(values.Put(g.ctx, "changed", []byte("after")))
	must(values.Delete(g.ctx, "deleted"))
	g.changeLogs()
}

// startOrder starts a run, and waits until it has begun a step.
func (g *generator) startOrder(id string, detour shop.Detour, step string) {
	check(shop.Orders.Start(g.ctx, g, id, detour))
	g.await("run "+id+" has the step "+step, func() bool {
		isStep := func(s workflow.StepInfo) bool { return s.Name == step }
		return slices.ContainsFunc(must(shop.Orders.Describe(g.ctx, g, id)).Steps, isStep)
	})
}

func (g *generator) awaitLines(journal string, lines int) {
	g.await(fmt.Sprintf("journal %s has %d lines", journal, lines), func() bool {
		return len(must(shop.Read.Ask(g.ctx, g, journal, actor.None{})).Lines) == lines
	})
}
