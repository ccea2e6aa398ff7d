package actor_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
	"chainmail/topic"
	"chainmail/workflow"
)

// visit has what CBOR alone loses.
type visit struct {
	At    time.Time
	Seats any
	Notes []string `json:",omitempty"`
}

func (v visit) String() string {
	return fmt.Sprintf("%s %s %T %#v", v.At.Format(time.DateOnly), v.At.Location(), v.Seats, v.Notes)
}

const (
	wholeVisit = "2027-04-01 Europe/Oslo int []string{}"
	plainVisit = "2027-03-31 UTC int64 []string(nil)"
)

func newVisit() visit {
	return visit{time.Date(2027, 4, 1, 0, 0, 0, 0, must(time.LoadLocation("Europe/Oslo"))), 2, []string{}}
}

// visitProgram has each way in which a visit can travel.
type visitProgram struct {
	types      []actor.Registered
	book, post *actor.Method[visit, visit]
	last       *actor.Method[actor.None, visit]
	events     *topic.Topic[visit]
	subscriber *topic.Handler
	flow       *workflow.Workflow[visit, []visit]
	signal     workflow.Signal[visit]
}

func newVisitProgram() *visitProgram {
	desks := actor.NewType("desk", actor.Options[visit]{})
	p := &visitProgram{last: actor.Getter(desks), signal: workflow.NewSignal[visit]("visit"),
		events: topic.New[visit]("visits", topic.Options{Partitions: 1})}
	book := func(_ context.Context, s *visit, v visit) (visit, error) {
		*s = v
		return v, nil
	}
	p.book = actor.Handle(desks, "book", book)
	p.post = actor.Handle(desks, "post", func(ctx context.Context, _ *visit, _ visit) (visit, error) {
		v := newVisit()
		switch actor.Current(ctx).Key() {
		case "reminder":
			return v, actor.Remind(ctx, "book", actor.Now(ctx).Add(time.Second), 0, p.book, v)
		case "timer":
			return v, actor.After(ctx, "book", time.Second, p.book, v)
		case "reply":
			return v, actor.Send(ctx, p.book, "sent", v, actor.ReplyTo(p.book))
		}
		return v, p.events.Publish(ctx, "key", v)
	})
	p.subscriber = topic.Handle(p.events, desks, func(ctx context.Context, s *visit, e topic.Event[visit]) error {
		_, err := book(ctx, s, e.Value)
		return err
	})
	undo := workflow.NewUndoFunc("undo", func(ctx context.Context, _ string, v visit) error { return nil })
	p.flow = workflow.New("flow", func(ctx workflow.Context, input visit) ([]visit, error) {
		result, _ := workflow.Step(ctx, "step", func(context.Context) (visit, error) { return newVisit(), nil }, undo.With(newVisit()))
		answer, _ := workflow.Call(ctx, "call", p.book, "called", newVisit())
		signal, err := workflow.Await(ctx, "signal", p.signal, time.Hour)
		return []visit{input, result, answer, signal, newVisit()}, err
	}, workflow.Options{Signals: []workflow.AnySignal{p.signal}, UndoFuncs: []workflow.AnyUndoFunc{undo}})
	p.types = []actor.Registered{desks, p.events, p.flow, cron.Type}
	return p
}

// travel sends a visit in each way, and wants it to arrive as want.
func (p *visitProgram) travel(t *testing.T, a actor.Asker, id, want string) {
	t.Helper()
	ctx := t.Context()
	check := func(way string, got visit, err error) {
		t.Helper()
		if got.String() != want || err != nil {
			t.Errorf("%s: got %v, %v, want %s", way, got, err, want)
		}
	}
	for _, key := range []string{"asked", "reminder", "timer", "reply", "publish"} {
		m := p.post
		if key == "asked" {
			m = p.book
		}
		got, err := m.Ask(ctx, a, key, newVisit())
		check("the answer of "+key, got, err)
	}
	r := must(a.Invoke(ctx, must(p.book.Request("invoked", newVisit()))))
	if r.Body[0] != 0xa2 {
		t.Errorf("Invoke: got %q, want a map of CBOR", r.Body)
	}
	for _, err := range []error{
		p.book.Tell(ctx, a, "told", newVisit()),
		p.subscriber.Subscribe(ctx, a, "subscriber"),
		cron.Schedule(ctx, a, "job", "@yearly", "UTC", p.book, "scheduled", newVisit()),
		p.flow.Start(ctx, a, id, newVisit()),
		p.signal.Send(ctx, a, p.flow, id, newVisit()),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	must(cron.Run.Ask(ctx, a, "job", actor.None{}))
	for i, got := range must(p.flow.Result(ctx, a, id)) {
		check(fmt.Sprint("value ", i, " of a run"), got, nil)
	}
	time.Sleep(3 * time.Second) // virtual
	for _, key := range []string{"asked", "invoked", "told", "reminder", "timer", "sent", "reply", "subscriber", "scheduled", "called"} {
		got, err := p.last.Ask(ctx, a, key, actor.None{})
		check(key, got, err)
	}
	for e, err := range p.events.ReadBackward(ctx, a, nil) {
		check("an event", e.Value, err)
		break
	}
}

func TestMessagesKeepWhatStatesKeep(t *testing.T) {
	testenv.SkipIfRace(t) // it changes upgrade.Features while members run
	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	p := newVisitProgram()
	testenv.VirtualTime(t, func(t *testing.T) {
		upgrade.Features = released[:upgrade.AnnotatedMessages]
		c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Durable: true, Config: func(_ int, cfg *chainmail.Config) { cfg.Types = p.types }})
		ctx, client, once := t.Context(), c.Client(), rpc.WithIdempotencyKey("once")
		p.travel(t, client, "before", plainVisit) // an older member could decode all of it
		must(p.book.Ask(ctx, client, "repeated", newVisit(), once))
		if err := p.flow.Start(ctx, client, "across", newVisit()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)

		upgrade.Features = released
		c.Stop(0)
		c.Restart(0)
		c.Settle()
		must(coordinator.Of(c.Node(0)).FinalizeUpgrade(ctx))
		testenv.Eventually(t, "the client knows the version", func() bool {
			return calls.Of(client).Placement().Cluster() >= upgrade.AnnotatedMessages
		})
		p.travel(t, client, "client", wholeVisit)

		if got, err := p.book.Ask(ctx, client, "repeated", newVisit(), once); got.String() != plainVisit || err != nil {
			t.Errorf("a repeat across the upgrade: got %v, %v, want the first outcome", got, err)
		}
		if err := p.signal.Send(ctx, client, p.flow, "across", newVisit()); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(ctx, time.Minute) // Run waits for a paused run
		defer cancel()
		want := fmt.Sprint([]string{plainVisit, plainVisit, plainVisit, wholeVisit, wholeVisit})
		if got, err := p.flow.Run(ctx, client, "across", newVisit()); fmt.Sprint(got) != want || err != nil {
			t.Errorf("a run across the upgrade: got %v, %v, want %s", got, err, want)
		}

		const text = `{"At":"2027-04-01T00:00:00+02:00","Seats":2}`
		m := host.MethodOf(p.book)
		if got, err := m.AskJSON(ctx, calls.Of(c.Node(0)), m.Call("json", []byte(text))); string(got) != text || err != nil {
			t.Errorf("in JSON: got %s, %v, want %s", got, err, text)
		}
	})
}
