package workflow_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/rpc"
	"chainmail/workflow"
)

// A run takes signals until none is left, and then ends. Signals are sent at all times around its end.
func TestSignalAtTheEndIsTakenOrRefused(t *testing.T) {
	w := workflow.New("batch", func(ctx workflow.Context, taken string) (string, error) {
		workflow.Sleep(ctx, "collect", time.Second)
		for {
			text, err := workflow.Await(ctx, "drain "+taken, approved, -1)
			if err != nil {
				workflow.Await(ctx, "other", doubled, -1)
				return taken, nil
			}
			taken += text
		}
	}, options)
	run(t, chainmailtest.Options{Latency: 5 * time.Millisecond}, func(t *testing.T, c cluster, _ *world) {
		var wg sync.WaitGroup
		var refused atomic.Int32
		const runs = 80
		for i := range runs {
			wg.Go(func() {
				id := fmt.Sprint(i)
				must(0, w.Start(t.Context(), c, id, ""))
				time.Sleep(950*time.Millisecond + time.Duration(i)*3*time.Millisecond)
				err := approved.Send(t.Context(), c, w, id, "x")
				if must(result(t, c, w, id)) == "" {
					wantError(t, err, workflow.ErrEnded)
					refused.Add(1)
				}
			})
		}
		wg.Wait()
		want(t, "the signals span the end", refused.Load() > 0 && refused.Load() < runs, true)
	}, w)
}

func TestOtherSignalsDoNotKeepOutTheAwaitedOne(t *testing.T) {
	w := workflow.New("review", func(ctx workflow.Context, _ string) (string, error) {
		must(workflow.Await(ctx, "first", doubled, 0)).Answer(1)
		return workflow.Await(ctx, "second", approved, 0)
	}, options)
	sender := workflow.New("sender", func(ctx workflow.Context, _ string) (string, error) {
		_, err := workflow.Call(ctx, "send", approved.Method(w), "1", "")
		return "", err
	}, options)
	run(t, small, func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		for _, size := range []int{5000, 0} {
			for approved.Send(t.Context(), c, w, "1", strings.Repeat("x", size)) == nil {
			}
		}
		must(0, sender.Start(t.Context(), c, "1", "")) // its message must not block those behind it
		wantStatus(t, c, sender, "1", workflow.Failed, "not taken yet")
		want(t, "answer", must(doubled.Ask(t.Context(), c, w, "1", 0)), 1)
		want(t, "size of the output", len(must(result(t, c, w, "1"))), 5000)
	}, w, sender)
}

// All cases are ready when the run looks, because it was paused. They win in the order of their events.
func TestFirstTakesTheEarliestCase(t *testing.T) {
	var isBroken atomic.Bool
	w := workflow.New("race", func(ctx workflow.Context, _ string) (string, error) {
		if isBroken.Load() {
			panic("boom")
		}
		nap := func(d time.Duration) workflow.Case {
			return workflow.Go(ctx, func() (none, error) { workflow.Sleep(ctx, d.String(), d); return none{}, nil })
		}
		var text string
		cases := []workflow.Case{nap(4 * time.Second), workflow.After(3 * time.Second), approved.Into(&text)}
		if workflow.ID(ctx) == "future" {
			cases = append(cases, nap(time.Second))
		}
		i := workflow.First(ctx, "first", cases...)
		workflow.Sleep(ctx, "replay", time.Second)
		left, _ := workflow.Await(ctx, "left", approved, -1)
		return fmt.Sprintf("%d,%s,%s", i, text, left), nil
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		for _, x := range []struct {
			id, output  string
			signalAfter time.Duration
		}{{"signal", "2,x,", 2 * time.Second}, {"future", "3,,x", 2 * time.Second}, {"timer", "1,,x", 9 * time.Second}} {
			must(0, w.Start(t.Context(), c, x.id, ""))
			c.Skip(0)
			isBroken.Store(true)
			c.Skip(x.signalAfter)
			must(0, approved.Send(t.Context(), c, w, x.id, "x"))
			c.Skip(3 * time.Second)
			isBroken.Store(false)
			want(t, x.id, must(result(t, c, w, x.id)), x.output)
		}
	}, w)
}

func TestAnswerOutlastsContinueAsNew(t *testing.T) {
	w := workflow.New("server", func(ctx workflow.Context, _ string) (string, error) {
		request := must(workflow.Await(ctx, "request", doubled, 0))
		must(visit(ctx, "work"))
		if request.Value > 0 {
			request.Answer(2 * request.Value)
		}
		return "", workflow.ContinueAsNew("")
	}, options)
	run(t, one, func(t *testing.T, c cluster, world *world) {
		ask := func(n int) (int, error) {
			return doubled.Ask(t.Context(), c, w, "1", n, rpc.WithIdempotencyKey(fmt.Sprint(n)))
		}
		must(0, w.Start(t.Context(), c, "1", ""))
		for _, n := range []int{1, 2, 1} {
			want(t, "answer", must(ask(n)), 2*n)
		}
		_, err := ask(0)
		wantError(t, err, workflow.ErrUnanswered)
		want(t, "steps", world.String(), "work work work")
	}, w)
}

// The answers together exceed the size limit, and the oldest are dropped.
func TestOldAnswersDoNotFillTheHistory(t *testing.T) {
	fetch := workflow.NewUpdate[none, string]("fetch")
	w := workflow.New("server", func(ctx workflow.Context, _ string) (string, error) {
		must(workflow.Await(ctx, "request", fetch, 0)).Answer(strings.Repeat("x", 500<<10))
		return "", workflow.ContinueAsNew("")
	}, workflow.Options{Signals: []workflow.AnySignal{fetch}})
	run(t, small, func(t *testing.T, c cluster, _ *world) {
		ctx, done := context.WithTimeout(t.Context(), time.Minute)
		defer done()
		must(0, w.Start(ctx, c, "1", ""))
		for i := range 6 {
			must(fetch.Ask(ctx, c, w, "1", none{}, rpc.WithIdempotencyKey(fmt.Sprint(i))))
		}
		_, err := fetch.Ask(ctx, c, w, "1", none{}, rpc.WithIdempotencyKey("0"))
		wantError(t, err, rpc.ErrNotFound)
	}, w)
}

// A restore loses a signal, and the run takes another in its place.
func TestRestoreConfirmsNoLostSignal(t *testing.T) {
	w := workflow.New("order", func(ctx workflow.Context, _ string) (string, error) {
		return workflow.Await(ctx, "wait", approved, 0)
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		ctx := t.Context()
		must(0, w.Start(ctx, c, "1", ""))
		c.Skip(0)
		saved := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "order", Backup: true})).Items[0]
		must(0, approved.Send(ctx, c, w, "1", "lost", rpc.WithIdempotencyKey("k")))
		c.Skip(0)
		must(restoretest.Key(ctx, c.Any(), "order", "1", saved.Pages, true))
		must(0, approved.Deliver(ctx, c, w, "1", "other"))
		// The restore has undone the first outcome too, so the repeat is a new signal.
		wantError(t, approved.Deliver(ctx, c, w, "1", "lost", rpc.WithIdempotencyKey("k")), workflow.ErrEnded)
	}, w)
}

func TestTimeoutStandsOnceTheRunHasMovedOn(t *testing.T) {
	w := workflow.New("offer", func(ctx workflow.Context, _ string) (string, error) {
		offer, err := workflow.Await(ctx, "offer", approved, time.Second)
		workflow.Await(ctx, "other", doubled, 3*time.Second)
		return offer, err
	}, options)
	run(t, one, func(t *testing.T, c cluster, _ *world) {
		must(0, w.Start(t.Context(), c, "1", ""))
		c.Skip(2 * time.Second)
		wantError(t, approved.Deliver(t.Context(), c, w, "1", "late"), workflow.ErrEnded)
		want(t, "signals that were not taken", len(wantStatus(t, c, w, "1", workflow.Failed, "in time").Signals), 1)
	}, w)
}
