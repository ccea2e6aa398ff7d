package actor_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/machine"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// mailer is a type whose keys send texts to each other. A text tells its receiver what to do.
type mailer struct {
	typ                   *actor.Type[inboxState]
	post                  *actor.Method[letter, actor.None]
	take, replied, failed *actor.Method[string, string]
	look                  *actor.Method[actor.None, []string]
	attempts              journal
	isMended              atomic.Bool // no text fails any more
}

type inboxState struct{ Texts []string }

type letter struct {
	To                                     string
	Texts                                  []string
	Delay                                  time.Duration
	Reply, OnFailure, ThenFail, ThenDelete bool
}

var errDeclined = errors.New("declined")

func newMailer() *mailer {
	m := &mailer{typ: actor.NewType("mailer", actor.Options[inboxState]{Errors: map[uint16]error{1: errDeclined}})}
	m.take = actor.Handle(m.typ, "take", func(_ context.Context, s *inboxState, text string) (string, error) {
		s.Texts = append(s.Texts, fmt.Sprintf("%.10s", text))
		if m.attempts.note("%.10s", text); m.isMended.Load() {
			return "", nil
		}
		switch text {
		case "panic":
			panic(text)
		case "exit":
			runtime.Goexit()
		}
		return "re: " + text, map[string]error{"declined": errDeclined, "plain": errors.New("plain"), "busy": rpc.ErrUnavailable}[text]
	})
	callback := func(ctx context.Context, s *inboxState, text string) (string, error) {
		e, _ := actor.Received(ctx)
		s.Texts = append(s.Texts, fmt.Sprintf("%s(%s,%s)", text, e.Key, e.Error))
		return "", nil
	}
	m.replied, m.failed = actor.Handle(m.typ, "replied", callback), actor.Handle(m.typ, "failed", callback)
	m.look = actor.Query(m.typ, "look", func(_ context.Context, s *inboxState, _ actor.None) ([]string, error) { return s.Texts, nil })
	m.post = actor.Handle(m.typ, "post", func(ctx context.Context, _ *inboxState, l letter) (none actor.None, err error) {
		opts := []actor.SendOption{actor.Delay(l.Delay)}
		if l.Reply {
			opts = append(opts, actor.ReplyTo(m.replied))
		}
		if l.OnFailure {
			opts = append(opts, actor.OnFailure(m.failed))
		}
		for _, text := range l.Texts {
			err = errors.Join(err, actor.Send(ctx, m.take, l.To, text, opts...))
		}
		if l.ThenDelete {
			actor.Current(ctx).Delete()
		}
		if l.ThenFail {
			return none, errDeclined
		}
		return none, err
	})
	return m
}

func (m *mailer) run(t *testing.T, f func(t *testing.T, c *chainmailtest.Cluster)) {
	bubble(t, 3, []actor.Registered{m.typ}, f)
}

// want waits until all messages are delivered, and checks the texts of a key.
func (m *mailer) want(t *testing.T, c *chainmailtest.Cluster, key, want string) {
	t.Helper()
	c.Skip(0)
	if got := strings.Join(must(m.look.Ask(t.Context(), c, key, actor.None{})), " "); got != want {
		t.Errorf("%s has %q, want %q", key, got, want)
	}
}

func messagesOf(t *testing.T, c *chainmailtest.Cluster, dead bool) []admin.Message {
	return must(c.Any().Admin().Messages().List(t.Context(), admin.MessageQuery{Dead: dead, Limit: 1000})).Messages
}

func TestSendIsCommittedWithItsSender(t *testing.T) {
	testenv.SkipIfShort(t)
	m := newMailer()
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := t.Context()
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"late", "later"}, Delay: 2 * time.Minute}))
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"1", "2"}}))
		m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"undone"}, ThenFail: true})
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"3"}, ThenDelete: true}))
		m.want(t, c, "b", "1 2 3")
		if got := fmt.Sprint(listed(t, c.Any(), "mailer")); got != "[b]" {
			t.Errorf("got the keys %s, want [b]", got)
		}
		for key, want := range map[string]int{"a": 2, "b": 0, "": 0} {
			page := must(c.Any().Admin().Messages().List(ctx, admin.MessageQuery{Type: "mailer", Key: key}))
			if got := page.Messages; len(got) != want || want > 0 && time.Until(got[0].Since) < time.Minute {
				t.Errorf("the messages of %q are %+v, want %d delayed ones", key, got, want)
			}
		}
		c.Change(1, c.Owner("mailer", "a"))
		c.Skip(time.Minute)
		m.want(t, c, "b", "1 2 3")
		c.Skip(time.Minute)
		m.want(t, c, "b", "1 2 3 late later")
		time.Sleep(6 * time.Minute)
		if x := must(c.Any().Admin().Explain(ctx, "mailer", "a")); x[0].Stamp != "" {
			t.Errorf("the deleted sender was not garbage-collected: %+v", x[0])
		}
	})
}

func TestRepliesAndFailuresReturnToTheSender(t *testing.T) {
	m := newMailer()
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		must(m.post.Ask(t.Context(), c, "a", letter{To: "b", Texts: []string{"1", "declined", "plain", "2"}, Reply: true, OnFailure: true}))
		m.want(t, c, "a", "re: 1(b,) declined(b,declined) plain(b,plain) re: 2(b,)")
		m.want(t, c, "b", "1 2")
		m.attempts.want(t, "attempts", "1", "declined", "plain", "plain", "plain", "2")
		must(m.post.Ask(t.Context(), c, "self", letter{To: "self", Texts: []string{"1"}, Reply: true}))
		m.want(t, c, "self", "1 re: 1(self,)")
	})
}

// A handler that ends its goroutine leaves no trace, like one that kills its process.
func TestPoisonMessagesBecomeDeadLetters(t *testing.T) {
	m := newMailer()
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, messages := t.Context(), c.Any().Admin().Messages()
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"panic", "1", "exit", "2"}}))
		m.want(t, c, "b", "1 2")
		m.attempts.want(t, "attempts", "panic", "panic", "panic", "1", "exit", "exit", "exit", "2")
		dead := messagesOf(t, c, true)
		if len(dead) != 2 || !strings.Contains(dead[0].Why, "panicked") || !strings.Contains(dead[1].Why, "3 attempts") {
			t.Fatalf("got the dead letters %+v", dead)
		}
		m.isMended.Store(true)
		must(0, errors.Join(messages.Retry(ctx, dead[0].From, dead[0].ID), messages.Discard(ctx, dead[1].From, dead[1].ID)))
		if err := messages.Retry(ctx, dead[0].From, dead[0].ID); !errors.Is(err, rpc.ErrNotFound) {
			t.Errorf("a second retry: got %v, want ErrNotFound", err)
		}
		if m.want(t, c, "b", "1 2 panic"); len(messagesOf(t, c, true)) > 0 {
			t.Error("dead letters are left")
		}
	})
}

func TestFailingReminderBecomesDeadLetter(t *testing.T) {
	m := newMailer()
	remind := actor.Handle(m.typ, "remind", func(ctx context.Context, _ *inboxState, text string) (actor.None, error) {
		return actor.None{}, actor.Remind(ctx, text, actor.Now(ctx), time.Minute, m.take, text)
	})
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		for _, text := range []string{"plain", "exit"} {
			must(remind.Ask(t.Context(), c, text, text))
			c.Skip(25 * time.Second)
			m.attempts.want(t, "attempts", text, text, text)
		}
		m.isMended.Store(true)
		c.Skip(45 * time.Second)
		m.want(t, c, "plain", "plain")
		if dead := messagesOf(t, c, true); len(dead) != 2 || dead[1].ID != "reminder:plain" {
			t.Errorf("got the dead letters %+v", dead)
		}
	})
}

// A receiver that is not ready delays only its own queue, until the sender's outbox is full.
func TestBackpressureFromOneReceiver(t *testing.T) {
	testenv.SkipIfShort(t)
	m := newMailer()
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, large := t.Context(), strings.Repeat("x", 600<<10)
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"busy", large}}))
		must(m.post.Ask(ctx, c, "a", letter{To: "c", Texts: []string{"1"}}))
		must(m.post.Ask(ctx, c, "gone", letter{To: "b", Texts: []string{"busy"}}))
		time.Sleep(2 * time.Minute) // the attempts for b must not run out
		if got := must(m.look.Ask(ctx, c, "c", actor.None{})); len(got) != 1 {
			t.Errorf("c has %q, want one text", got)
		}
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{large}}))
		if _, err := m.post.Ask(ctx, c, "a", letter{To: "c", Texts: []string{"2"}}); !errors.Is(err, rpc.ErrOverloaded) {
			t.Errorf("got %v, want ErrOverloaded", err)
		}
		queues := messagesOf(t, c, false)
		if len(queues) != 2 || queues[0].Queued != 3 || !strings.Contains(queues[0].Why, "unavailable") {
			t.Fatalf("got the queues %+v", queues)
		}
		must(m.post.Ask(ctx, c, "gone", letter{To: "b", Texts: []string{"delayed"}, Delay: time.Second}))
		must(0, c.Any().Admin().Messages().DiscardQueue(ctx, queues[1].From, queues[1].To))
		m.isMended.Store(true)
		m.want(t, c, "b", "busy xxxxxxxxxx xxxxxxxxxx")
	})
}

func TestSendNamesWrongArgument(t *testing.T) {
	m, unknown := newMailer(), actor.NewType("unknown", actor.Options[steps]{})
	stranger := actor.Handle(unknown, "take", func(context.Context, *steps, string) (int, error) { return 0, nil })
	sends := map[string]func(ctx context.Context) error{
		"not known on any member": func(ctx context.Context) error { return actor.Send(ctx, stranger, "b", "") },
		"key of type":             func(ctx context.Context) error { return actor.Send(ctx, m.take, "", "") },
		"the message is":          func(ctx context.Context) error { return actor.Send(ctx, m.take, "b", strings.Repeat("x", 1<<20)) },
		"the delay":               func(ctx context.Context) error { return actor.Send(ctx, m.take, "b", "", actor.Delay(-1)) },
		"ReplyTo":                 func(ctx context.Context) error { return actor.Send(ctx, m.take, "b", "", actor.ReplyTo(stranger)) },
		"OnFailure":               func(ctx context.Context) error { return actor.Send(ctx, m.take, "b", "", actor.OnFailure(m.post)) },
	}
	sends["bytes already"] = func(ctx context.Context) (err error) {
		for err == nil {
			err = actor.Send(ctx, m.take, "b", "")
		}
		return err
	}
	try := actor.Handle(m.typ, "try", func(ctx context.Context, _ *inboxState, name string) (int, error) { return 0, sends[name](ctx) })
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		for name := range sends {
			if _, err := try.Ask(t.Context(), c, "a", name); !errors.Is(err, rpc.ErrRejected) || !strings.Contains(err.Error(), name) {
				t.Errorf("got %v, want ErrRejected with %q", err, name)
			}
		}
		if keys := listed(t, c.Any(), "mailer"); len(keys) > 0 || actor.Send(t.Context(), m.take, "b", "") == nil {
			t.Errorf("got the keys %q, or Send works outside a handler", keys)
		}
	})
}

// Money is conserved while members die, and in each snapshot that is restored into a new cluster.
func TestSnapshotsConserveMoney(t *testing.T) {
	testenv.SkipIfShort(t)
	const accounts = 12
	typ := actor.NewType("account", actor.Options[steps]{})
	book := actor.Handle(typ, "book", func(_ context.Context, s *steps, n int) (int, error) { s.N += n; return 0, nil })
	pay := actor.Handle(typ, "pay", func(ctx context.Context, s *steps, to string) (int, error) {
		n := 1 + rand.IntN(1000)
		s.N -= n
		return 0, actor.Send(ctx, book, to, n)
	})
	testenv.VirtualTime(t, func(t *testing.T) {
		options := chainmailtest.Options{Types: []actor.Registered{typ}, Latency: 2 * time.Millisecond}
		ctx, c := t.Context(), chainmailtest.New(t, options)
		check := func(what string, c *chainmailtest.Cluster) {
			testenv.Eventually(t, "all messages are delivered", func() bool { return len(messagesOf(t, c, false)) == 0 })
			sum, moved := 0, false
			for x, err := range typ.List(ctx, c.Any(), "") {
				sum, moved = sum+must(x, err).State.N, moved || x.State.N != 0
			}
			if sum != 0 || !moved {
				t.Errorf("%s: the balances add up to %d; some money has moved: %t", what, sum, moved)
			}
		}
		load, stop := context.WithCancel(ctx)
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() {
				for ; load.Err() == nil; time.Sleep(20 * time.Millisecond) {
					pay.Ask(ctx, c, fmt.Sprint(rand.IntN(accounts)), fmt.Sprint(rand.IntN(accounts)))
				}
			})
		}
		var snapshots [2][]raw.SavedKey
		for i := range snapshots {
			time.Sleep(time.Second)
			n := c.Node(0)
			q := raw.SnapshotQuery{Types: []string{"account"}, Limit: 2,
				Snapshot: must(member.Of(n).BeginSnapshot(ctx))}
			c.Kill(1 + i)
			for page := (raw.SnapshotPage{More: true}); page.More; time.Sleep(200 * time.Millisecond) {
				page = must(member.Of(n).ReadSnapshot(ctx, q))
				snapshots[i] = append(snapshots[i], page.Keys...)
				q.From = page.Next
			}
			must(0, member.Of(n).EndSnapshot(ctx, q.Snapshot))
			if _, err := member.Of(n).ReadSnapshot(ctx, q); !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("a page of a snapshot that has ended: got %v, want ErrRejected", err)
			}
			c.Restart(1 + i)
			c.Settle()
		}
		stop()
		wg.Wait()
		check("the cluster", c)
		for i, items := range snapshots {
			restored := chainmailtest.New(t, chainmailtest.Options{Types: options.Types, Members: 1})
			must(0, restored.Any().Admin().Messages().Pause(ctx))
			for _, x := range items {
				must(restoretest.Key(ctx, restored.Any(), "account", x.Key, x.Pages, false))
				time.Sleep(time.Second)
			}
			must(0, restored.Any().Admin().Messages().Resume(ctx))
			check(fmt.Sprint("snapshot ", i), restored)
		}
		time.Sleep(time.Minute)
		if left := listed(t, c.Any(), "@preimage"); len(left) > 0 {
			t.Errorf("pre-images are left: %q", left)
		}
	})
}

// An activation that ends between the beginning of an attempt and its handler does not use the attempt up.
func TestStoppingReceiverLosesNoMessage(t *testing.T) {
	const senders = 40
	typ := actor.NewType("stopper", actor.Options[steps]{})
	take := actor.Handle(typ, "take", func(ctx context.Context, s *steps, _ int) (int, error) {
		s.N++
		actor.Current(ctx).Stop()
		return 0, nil
	})
	post := actor.Handle(typ, "post", func(ctx context.Context, _ *steps, _ int) (int, error) { return 0, actor.Send(ctx, take, "all", 0) })
	count := actor.Query(typ, "count", func(_ context.Context, s *steps, _ int) (int, error) { return s.N, nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}, Latency: time.Millisecond})
		must(0, c.Any().Admin().Messages().Pause(t.Context()))
		for i := range senders {
			must(post.Ask(t.Context(), c, fmt.Sprint(i), 0))
		}
		must(0, c.Any().Admin().Messages().Resume(t.Context()))
		c.Skip(0)
		if n, dead := must(count.Ask(t.Context(), c, "all", 0)), messagesOf(t, c, true); n != senders {
			t.Errorf("%d of %d messages have run; dead letters: %+v", n, senders, dead)
		}
	})
}

// The time that a message waits in the mailbox is not taken from its handler.
func TestEachMessageGetsItsFullTime(t *testing.T) {
	typ := actor.NewType("slow", actor.Options[steps]{})
	work := actor.Handle(typ, "work", func(ctx context.Context, _ *steps, _ int) (int, error) {
		time.Sleep(12 * time.Second)
		return 0, ctx.Err()
	})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		var wg sync.WaitGroup
		for i := range 4 {
			wg.Go(func() {
				if _, err := work.Ask(within(t, 5*time.Minute), c, "k", 0, rpc.WithIdempotencyKey(fmt.Sprint(i))); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	})
}

// Whichever internal method activates a key after a restart, its Run function starts.
func TestRunStartsAfterADueTimeWithoutHandler(t *testing.T) {
	var running atomic.Int32
	typ := actor.NewType("worker", actor.Options[steps]{TTL: time.Minute, Run: func(ctx context.Context, _ *actor.Self[steps]) error {
		running.Add(1)
		defer running.Add(-1)
		<-ctx.Done()
		return ctx.Err()
	}})
	touch := actor.Handle(typ, "touch", func(context.Context, *steps, int) (int, error) { return 0, nil })
	testenv.VirtualTime(t, func(t *testing.T) {
		const keys = 20
		c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}, Durable: true})
		for range 2 { // the second write renews the TTL, but not the due time
			for i := range keys {
				must(touch.Ask(t.Context(), c, fmt.Sprint(i), 0))
			}
			c.Skip(25 * time.Second)
		}
		c.Kill(0, 1, 2)
		time.Sleep(12 * time.Second)
		c.Restart(0, 1, 2)
		c.Settle()
		if time.Sleep(6 * time.Second); running.Load() != keys {
			t.Errorf("%d of %d keys run", running.Load(), keys)
		}
	})
}

// A caller that may only read cannot store anything, nor take another caller's idempotency key.
func TestQueriesTakeNoIdempotencyKey(t *testing.T) {
	m := newMailer()
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		for _, r := range []rpc.Request{{Type: "kv", Method: "get"}, {Type: "mailer", Method: "look"}} {
			r.Key, r.IdempotencyKey = "k", "order-17"
			if _, err := c.Client().Invoke(t.Context(), r); !errors.Is(err, rpc.ErrRejected) {
				t.Errorf("%s: got %v, want ErrRejected", r.Method, err)
			}
		}
		if left := listed(t, c.Any(), protocol.OutcomeType); len(left) > 0 {
			t.Errorf("got the records %q", left)
		}
	})
}

// Without overwrite, a restore leaves a deleted key alone while it has newer messages.
func TestRestoreKeepsMessagesOfDeletedKey(t *testing.T) {
	m := newMailer()
	m.run(t, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := t.Context()
		must(m.take.Ask(ctx, c, "a", "saved"))
		saved := must(member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "mailer", Backup: true})).Items[0]
		must(m.post.Ask(ctx, c, "a", letter{To: "b", Texts: []string{"late"}, Delay: time.Hour, ThenDelete: true}))
		must(restoretest.Key(ctx, c.Any(), "mailer", "a", saved.Pages, false))
		c.Skip(time.Hour)
		m.want(t, c, "a", "")
		m.want(t, c, "b", "late")
		must(restoretest.Key(ctx, c.Any(), "mailer", "a", saved.Pages, false))
		m.want(t, c, "a", "saved")
	})
}

// A job whose messages fail keeps one dead letter. A time from a wrong clock ends when the job is set again.
func TestCronJobRecovers(t *testing.T) {
	m := newMailer()
	offset := testenv.OffsetClock(365 * 24 * time.Hour)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Durable: true, Types: []actor.Registered{m.typ, cron.Type},
			Config: func(_ int, c *chainmail.Config) { machine.Of(c).Clock = offset }})
		for range 2 {
			must(0, cron.Schedule(t.Context(), c, "job", "* * * * * *", "", m.take, "k", "declined"))
			testenv.Eventually(t, "the job has run three times", func() bool { return m.attempts.len() >= 3 })
			offset = 0
			c.Restart(0)
			c.Settle()
			m.attempts.take()
		}
		if dead := messagesOf(t, c, true); len(dead) != 1 {
			t.Errorf("got the dead letters %+v, want one", dead)
		}
		if all := must(c.Any().Admin().Messages().List(t.Context(), admin.MessageQuery{Type: "cron", Key: "job"})); len(all.Messages) == 0 {
			t.Error("the reminder of the job is not listed")
		}
	})
}
