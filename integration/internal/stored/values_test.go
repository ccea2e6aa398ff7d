package stored

// This file checks what a set has, while its work is unfinished. generate/data.go has written it.
// Wanted values are literals, so that they do not change together with an encoder.

import (
	"bytes"
	"fmt"
	"iter"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/admin"
	"chainmail/integration/internal/stored/shop"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

var none actor.None

// checkStored checks the values of a set. values has those of kv, in which the snapshots differ.
func (c *cluster) checkStored(values map[string]string) {
	for key, value := range values {
		if value == "" {
			c.want("kv/"+key, rpc.ErrNotFound)(c.value(key))
		} else {
			c.want("kv/"+key, value)(c.value(key))
		}
	}
	c.checkStates()
	c.checkIndexes()
	c.checkOutcomes()
	c.checkTimers()
	c.checkMessages()
	c.checkEvents()
	c.checkRuns()
	c.checkVersion5()
	if c.facts.HasErasures {
		c.checkErased("zoe")
	}
}

func (c *cluster) checkStates() {
	c.want("containers", shop.Contents{
		First: 2,
		Lines: []string{"two", "three"},
		Words: map[string]int{"": 1, "a/b": 2, "größe": -3},
		Years: map[int]string{-44: "ides", 1969: "moon"},
		Scan:  bytes.Repeat([]byte("0123456789"), 1000),
	})(shop.Read.Ask(c.ctx, c, "full", none))
	ada := shop.Account{Profile: shop.Profile{Mail: "ada@example.com", City: "Oslo", Born: 1815}, Balance: 5}
	c.want("account/ada", ada)(shop.GetAccount.Ask(c.ctx, c, "ada", none))
	c.want("account/gone", rpc.ErrNotFound)(shop.GetAccount.Ask(c.ctx, c, "gone", none))
	c.want("pinned key", 13)(shop.Print.Ask(c.ctx, c, "printer@m0", 1))
	if c.facts.HasVisit {
		const want = "2027-03-01 00:00:00 in Europe/Oslo, int 3"
		c.want("visit/spring", want)(shop.DescribeVisit.Ask(c.ctx, c, "spring", none))
	}
}

func (c *cluster) checkIndexes() {
	// After a restore, the indexes are built again.
	c.await("accounts in Oslo", []string{"ada", "bob"}, func() (any, error) {
		return collect(shop.ByCity.Find(c.ctx, c, "Oslo"), func(h actor.Hit[shop.Account, string]) string { return h.Key })
	})
	c.await("accounts of the 1990s", []string{"1990 bob", "1995 cy"}, func() (any, error) {
		return collect(shop.ByYear.Range(c.ctx, c, 1990, 1999), func(h actor.Hit[shop.Account, int]) string {
			return fmt.Sprint(h.Value, " ", h.Key)
		})
	})
	c.await("holder of a unique value", "cy", func() (any, error) {
		entry, err := shop.ByMail.Get(c.ctx, c, "cy@example.com")
		return entry.Key, err
	})
	c.want("claimed value", rpc.ErrDuplicate)(shop.SetProfile.Ask(c.ctx, c, "eve", shop.Profile{Mail: "ada@example.com"}))
	c.want("released value", none)(shop.SetProfile.Ask(c.ctx, c, "eve", shop.Profile{Mail: "gone@example.com"}))
}

// checkOutcomes repeats calls. Each would have another result if it ran again.
func (c *cluster) checkOutcomes() {
	key := rpc.WithIdempotencyKey
	c.want("repeated deposit", 5)(shop.Deposit.Ask(c.ctx, c, "ada", 5, key("first")))
	c.want("repeated failure", shop.ErrOverdrawn)(shop.Deposit.Ask(c.ctx, c, "ada", -3, key("early")))
	c.want("reused key", rpc.ErrKeyReused)(shop.Deposit.Ask(c.ctx, c, "ada", 6, key("first")))
	c.want("reused key of a deleted actor", rpc.ErrKeyReused)(shop.Deposit.Ask(c.ctx, c, "gone", 1, key("close")))
	for i := range 250 { // more than half of these outcomes are in records
		ticket := fmt.Sprint("ticket-", i)
		c.want(ticket, int64(i+1))(c.Counter().Add(c.ctx, "tickets", 1, key(ticket)))
	}
	c.want("counter/tickets", int64(250))(c.Counter().Get(c.ctx, "tickets"))
	c.want("repeated update", 42)(shop.Haggle.Ask(c.ctx, c, shop.Orders, "haggled", 21, key("offer")))
	must(c.t, shop.Approved.Send(c.ctx, c, shop.Orders, "sleeping", true, key("approval")))
	figs := []topic.Record[shop.Sale]{{Key: "oslo", Value: shop.Sale{Item: "figs"}}}
	must(c.t, shop.Sales.PublishBatch(c.ctx, c, figs, key("figs")))
}

// checkTimers checks that nothing is due early.
func (c *cluster) checkTimers() {
	c.want("kv/code", "1234")(c.value("code"))
	c.want("session/ada", shop.Session{User: "ada"})(shop.GetSession.Ask(c.ctx, c, "ada", none))
	for _, journal := range []string{"planner", "reports", "late"} {
		c.awaitLines(journal)
	}
	lease, err := lock.Holder.Ask(c.ctx, c, "door", none)
	lease.Left = 0 // it depends on how long the test has run
	c.want("lease", lock.Lease{Holder: "ada", Token: c.facts.LockToken})(lease, err)
	c.want("second lease", lock.ErrHeld)(lock.Acquire.Ask(c.ctx, c, "door", lock.Request{Holder: "bob", TTL: 1}))
	c.want("queue", queue.Lengths{Waiting: 1, Taken: 2})(queue.Length.Ask(c.ctx, c, "jobs", none))
}

func (c *cluster) checkMessages() {
	c.awaitLines("receiver", "first from journal/sender for ada")
	c.awaitLines("sender", "reply 1 from journal/receiver for ada")
	c.awaitMessages(admin.MessageQuery{Type: "journal", Key: "sender"}, "journal/sender to journal/receiver write, 3 queued")
	c.awaitMessages(admin.MessageQuery{Type: "journal", Key: "early"}, "journal/early to journal/late write, 0 queued")
	c.awaitMessages(admin.MessageQuery{Dead: true}, "journal/unlucky to journal/strict write, 0 queued")
}

func (c *cluster) checkEvents() {
	c.await("partitions", []string{"0 to 4, fast at 4, slow at 1", "0 to 1, fast at 1, slow at 1"}, c.partitions)
	var got []string
	for e, err := range shop.Sales.Read(c.ctx, c, topic.Offsets{0: 0}) {
		must(c.t, err)
		isInSet := !e.Time.Before(c.facts.Began) && !e.Time.After(c.facts.Ended)
		c.want("time of an event is within the set", true)(isInSet, nil)
		receipts := bytes.Count(e.Value.Receipt, []byte("receipt "))
		if got = append(got, fmt.Sprint(e.Offset, " ", e.Key, " ", e.Value.Item, " ", receipts)); len(got) == 4 {
			break
		}
	}
	c.want("events", []string{"0 oslo apples 25000", "1 oslo pears 25000", "2 oslo plums 25000", "3 oslo figs 0"})(got, nil)

	c.want("changes of account/ada", []string{"Oslo0", "Oslo5"})(c.firstChanges("ada", 2))
	c.want("changes of account/gone", []string{"Rome0", "deleted"})(c.firstChanges("gone", 2))
}

// firstChanges describes the first n events of an account in the feed. A restore adds events after those of the set.
func (c *cluster) firstChanges(key string, n int) (changes []string, _ error) {
	for e, err := range shop.AccountChanges.Read(c.ctx, c, topic.Offsets{0: 0}) {
		switch {
		case err != nil:
			return changes, err
		case e.Key != key:
		case e.Value.Deleted:
			changes = append(changes, "deleted")
		case e.Value.Omitted:
			changes = append(changes, "omitted")
		default:
			changes = append(changes, fmt.Sprint(e.Value.State.Profile.City, e.Value.State.Balance))
		}
		if len(changes) == n {
			break
		}
	}
	return changes, nil
}

func (c *cluster) checkRuns() {
	const (
		charged  = "pay succeeded, charge succeeded, "
		undoable = ", undo:charge pending, undo:pay pending"
		undone   = ", undo:charge succeeded, undo:pay succeeded"
	)
	for id, want := range map[string]string{
		"pending":      "pending: signal approved true",
		"running":      "running: " + charged + "pack running" + undoable,
		"queued":       "waiting: " + charged + "pack waiting" + undoable,
		"calling":      "waiting: " + charged + "write waiting" + undoable,
		"retrying":     "waiting: " + charged + "retry waiting" + undoable,
		"sleeping":     "waiting: " + charged + "nap waiting" + undoable + ", signal approved true",
		"parent":       "waiting: " + charged + "parcel waiting" + undoable,
		"paused":       "paused: " + charged + "bug waiting" + undoable,
		"continued":    "waiting: " + charged + "decision waiting" + undoable,
		"raced":        "waiting: " + charged + "parcel waiting, race succeeded, decision waiting" + undoable,
		"haggled":      "waiting: " + charged + "offer succeeded, decision waiting" + undoable,
		"refused":      "waiting: " + charged + "decision waiting" + undoable,
		"forgotten":    "waiting: " + charged + "decision waiting" + undoable,
		"compensating": "compensating: " + charged + "decision succeeded, undo:charge running, undo:pay pending",
		"succeeded":    "succeeded: " + charged + "decision succeeded" + undoable,
		"failed":       "failed: " + charged + "decision succeeded" + undone,
		"skipped":      "failed: " + charged + "decision succeeded, undo:charge skipped, undo:pay succeeded",
		"canceled":     "canceled: " + charged + "decision canceled" + undone,
		"terminated":   "terminated: " + charged + "decision canceled" + undoable,
	} {
		c.await("order/"+id, want, func() (any, error) { return c.history(id) })
	}
	histories, err := shop.Histories(c.ctx, c)
	for name, want := range c.facts.Histories {
		c.want(name, want)(histories[name], err)
	}
	c.wantOutput("succeeded", "straight")
	c.want("result of order/failed", shop.ErrRefused)(shop.Orders.Result(c.ctx, c, "failed"))
	c.want("result of order/canceled", workflow.ErrCanceled)(shop.Orders.Result(c.ctx, c, "canceled"))
	c.want("result of order/terminated", workflow.ErrCanceled)(shop.Orders.Result(c.ctx, c, "terminated"))
	c.want("repeated start", none)(none, shop.Orders.Start(c.ctx, c, "continued", shop.ByNewRun))
	c.want("start with another input", workflow.ErrConflict)(none, shop.Orders.Start(c.ctx, c, "refused", shop.ByBug))
	c.want("limit", workflow.Usage{Slots: 1, Used: 1, Waiting: 1})(shop.Packers.Usage(c.ctx, c))

	run, err := shop.Orders.Describe(c.ctx, c, "running")
	c.want("pivot of order/running", "pack")(run.Pivot, err)
	parcel, err := shop.Parcels.Describe(c.ctx, c, "lost")
	c.want("time limit of parcel/lost", 12*time.Hour)(parcel.Deadline.Sub(parcel.Started), err)
}

func (c *cluster) value(key string) (any, error) {
	value, _, err := c.KV().Get(c.ctx, key)
	return string(value), err
}

func (c *cluster) lines(journal string) ([]string, error) {
	contents, err := shop.Read.Ask(c.ctx, c, journal, none)
	return contents.Lines, err
}

func (c *cluster) awaitLines(journal string, want ...string) {
	c.t.Helper()
	c.await("journal/"+journal, want, func() (any, error) { return c.lines(journal) })
}

func (c *cluster) awaitMessages(q admin.MessageQuery, want ...string) {
	c.t.Helper()
	q.Limit = 100
	c.await(fmt.Sprintf("messages %+v", q), want, func() (any, error) {
		page, err := c.Admin().Messages().List(c.ctx, q)
		var got []string
		for _, m := range page.Messages {
			got = append(got, fmt.Sprintf("%s/%s to %s/%s %s, %d queued",
				m.From.Type, m.From.Key, m.To.Type, m.To.Key, m.Method, m.Queued))
		}
		return got, err
	})
}

// partitions describes the offsets of each partition of sales, as they would be without the gap after a restore.
func (c *cluster) partitions() (any, error) {
	info, err := shop.Sales.Describe(c.ctx, c)
	var got []string
	for _, p := range info.Partitions {
		line := fmt.Sprintf("%d to %d", p.First, p.First+p.Count(0))
		for _, s := range p.Subscribers {
			line += fmt.Sprintf(", %s at %d", s.Key, p.First+p.Count(0)-s.Lag)
		}
		got = append(got, line)
	}
	return got, err
}

// history describes the status, the steps and the stored signals of an order.
func (c *cluster) history(id string) (string, error) {
	run, err := shop.Orders.Describe(c.ctx, c, id)
	var parts []string
	for _, step := range run.Steps {
		parts = append(parts, fmt.Sprint(step.Name, " ", step.Status))
	}
	for _, signal := range run.Signals {
		parts = append(parts, fmt.Sprintf("signal %s %s", signal.Name, signal.Value))
	}
	return fmt.Sprintf("%s: %s", run.Status, strings.Join(parts, ", ")), err
}

// wantOutput waits for the end of an order. Its charge must have the StepID that the release gave it.
func (c *cluster) wantOutput(id, detour string) {
	c.t.Helper()
	c.want("output of order/"+id, c.facts.StepIDs["charge "+id]+" "+detour)(shop.Orders.Result(c.ctx, c, id))
}

func collect[T any](all iter.Seq2[T, error], describe func(T) string) ([]string, error) {
	var got []string
	for x, err := range all {
		if err != nil {
			return nil, err
		}
		got = append(got, describe(x))
	}
	return got, nil
}
