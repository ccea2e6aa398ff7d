package stored

// This file finishes the work of a set, and checks that all of it has taken effect exactly once.

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/integration/internal/stored/shop"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

func (c *cluster) finishWork() {
	c.world.Open()
	c.awaitLines("flour", "rye from mill/flour") // no call has activated the mill
	c.finishMessages()
	c.finishSignals()
	c.continueLog()
	receipt := queue.Receipt{ID: c.facts.TakenID, Token: c.facts.TakenToken}
	c.want("acknowledgement", none)(queue.AckDelivery.Ask(c.ctx, c, "jobs", receipt))

	c.skipTo(shop.Delay + time.Hour)
	c.checkFirstDeadlines()
	c.skipTo(2*shop.Delay + time.Hour)
	c.checkSecondDeadlines()
	c.finishRetries()
	c.checkEffectsOfRuns()
	c.awaitMessages(admin.MessageQuery{})
	c.awaitMessages(admin.MessageQuery{Dead: true})

	c.skipTo(28 * time.Hour)
	key := rpc.WithIdempotencyKey
	c.want("deposit whose outcome has expired", 10)(shop.Deposit.Ask(c.ctx, c, "ada", 5, key("first")))
	c.want("ticket whose record has expired", int64(251))(c.Counter().Add(c.ctx, "tickets", 1, key("ticket-0")))
}

func (c *cluster) finishMessages() {
	c.awaitLines("receiver",
		"first from journal/sender for ada", "waits from journal/sender for ada", "last from journal/sender for ada")
	c.awaitLines("sender", "reply 1 from journal/receiver for ada", "reply 2 from journal/receiver for ada",
		"failure of breaks from journal/receiver for ada", "reply 3 from journal/receiver for ada")

	dead, err := c.Admin().Messages().List(c.ctx, admin.MessageQuery{Dead: true, Limit: 100})
	c.want("dead letters", 1)(len(dead.Messages), err)
	letter := dead.Messages[0]
	c.want("dead letter has its error", true)(strings.Contains(letter.Why, "the line is torn"), nil)
	c.want("body of the dead letter", `"dies"`)(string(letter.Body), nil)
	must(c.t, c.Admin().Messages().Retry(c.ctx, letter.From, letter.ID))
	c.awaitLines("strict", "dies from journal/unlucky for ada")
}

// finishSignals decides all open orders but one, and awaits those that need no timer.
func (c *cluster) finishSignals() {
	for _, id := range []string{"running", "queued", "calling", "retrying", "parent", "paused", "continued", "raced",
		"haggled"} {
		must(c.t, shop.Approved.Send(c.ctx, c, shop.Orders, id, true))
	}
	must(c.t, shop.Approved.Send(c.ctx, c, shop.Orders, "refused", false))
	must(c.t, shop.Delivered.Send(c.ctx, c, shop.Parcels, "parent", "bob"))
	output, err := shop.Orders.Run(c.ctx, c, "pending", shop.Straight)
	c.want("output of order/pending", c.world.StepIDs()["charge pending"]+" straight")(output, err)

	c.wantOutput("running", "packed")
	c.wantOutput("queued", "packed")
	c.wantOutput("calling", "line 1")
	c.wantOutput("parent", "pears to bob")
	c.wantOutput("continued", "straight")
	c.wantOutput("raced", "case 2 by bike")
	c.wantOutput("haggled", "offer 21")
	c.want("child that has lost a race", workflow.ErrCanceled)(shop.Parcels.Result(c.ctx, c, "raced"))
	c.want("result of order/refused", shop.ErrRefused)(shop.Orders.Result(c.ctx, c, "refused"))
	c.want("result of order/compensating", shop.ErrRefused)(shop.Orders.Result(c.ctx, c, "compensating"))
	c.await("limit", workflow.Usage{Slots: 1}, func() (any, error) { return shop.Packers.Usage(c.ctx, c) })
}

// checkFirstDeadlines checks what is due after shop.Delay.
func (c *cluster) checkFirstDeadlines() {
	c.want("kv/code", rpc.ErrNotFound)(c.value("code"))
	c.want("session/ada", rpc.ErrNotFound)(shop.GetSession.Ask(c.ctx, c, "ada", none))
	c.want("session/guest", shop.Session{User: "guest"})(shop.GetSession.Ask(c.ctx, c, "guest", none))
	c.awaitLines("late", "delayed from journal/early for ada")
	c.awaitPostponedVisit()
	c.awaitLines("reports", "report from cron/report")
	c.awaitLines("planner", "daily", "often", "once")
	tick := c.facts.Began.Add(shop.Delay).Truncate(time.Minute).Format(time.RFC3339)
	c.await("runs of a cron job", []string{"daily/" + tick}, func() (any, error) {
		return collect(shop.Parcels.List(c.ctx, c, "daily"), func(run workflow.Info) string { return run.ID })
	})
	c.wantOutput("sleeping", "rested")
	c.wantOutput("retrying", "retried")

	lease, err := lock.Acquire.Ask(c.ctx, c, "door", lock.Request{Holder: "bob", TTL: 1000})
	c.want("next lease has a higher token", true)(lease.Token > c.facts.LockToken, err)
	taken, err := queue.Pull.Ask(c.ctx, c, "jobs", queue.PullRequest{Within: 1000, Max: 10})
	var items []queue.Item
	for _, delivery := range taken {
		items = append(items, delivery.Item)
	}
	c.want("items", []queue.Item{{Data: "abandoned", Tries: 2}, {Data: "waiting", Tries: 1}})(items, err)
}

// checkSecondDeadlines checks what is due after twice shop.Delay.
func (c *cluster) checkSecondDeadlines() {
	c.want("session/guest", rpc.ErrNotFound)(shop.GetSession.Ask(c.ctx, c, "guest", none))
	c.awaitLines("planner", "daily", "often", "once", "often")
	c.want("result of order/forgotten", workflow.ErrTimeout)(shop.Orders.Result(c.ctx, c, "forgotten"))
	c.want("result of parcel/lost", workflow.ErrDeadline)(shop.Parcels.Result(c.ctx, c, "lost"))
}

// finishRetries awaits the paused run and the lagging subscriber, and continues the topic.
func (c *cluster) finishRetries() {
	// An attempt that has failed before the world opened may have set its pause after the last skip.
	skipping := func(read func() (any, error)) func() (any, error) {
		return func() (any, error) {
			c.clock.offset.Add(int64(5 * time.Second))
			return read()
		}
	}
	c.await("order/paused", workflow.Succeeded, skipping(func() (any, error) {
		run, err := shop.Orders.Describe(c.ctx, c, "paused")
		return run.Status, err
	}))
	c.wantOutput("paused", "corrected")

	must(c.t, shop.Sales.PublishBatch(c.ctx, c, []topic.Record[shop.Sale]{{Key: "oslo", Value: shop.Sale{Item: "nuts"}}}))
	c.await("partitions", []string{"0 to 5, fast at 5, slow at 5", "0 to 1, fast at 1, slow at 1"}, skipping(c.partitions))
	info, err := shop.Sales.Describe(c.ctx, c)
	must(c.t, err)
	want := []string{"0:0 oslo apples", "0:1 oslo pears", "0:2 oslo plums", "0:3 oslo figs",
		fmt.Sprintf("0:%d oslo nuts", info.End()[0]-1), "1:0 rome olives"}
	slices.Sort(want)
	for _, subscriber := range []string{"fast", "slow"} {
		lines, err := c.lines(subscriber)
		slices.Sort(lines) // there is no order between partitions
		c.want("events of journal/"+subscriber, want)(lines, err)
	}
}

// checkEffectsOfRuns checks that each call and each compensation has run once, and that other
// services have got the idempotency keys that the release had given them.
func (c *cluster) checkEffectsOfRuns() {
	for balance, ids := range map[int]string{
		0:   "refused forgotten compensating failed skipped canceled",
		100: "pending running queued calling retrying sleeping parent paused continued raced haggled succeeded terminated",
	} {
		for id := range strings.FieldsSeq(ids) {
			c.want("account/"+id, shop.Account{Balance: balance})(shop.GetAccount.Ask(c.ctx, c, id, none))
		}
	}
	got, stored := c.world.StepIDs(), c.facts.StepIDs
	c.want("IDs of the steps that have run", map[string]string{
		"charge pending":      got["charge pending"], // these two begin only now
		"pack queued":         got["pack queued"],
		"pack running":        stored["pack running"],
		"refund refused":      stored["charge refused"],
		"refund forgotten":    stored["charge forgotten"],
		"refund compensating": stored["charge compensating"],
	})(got, nil)
}
