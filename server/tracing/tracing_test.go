package tracing_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/client"
	"chainmail/rpc"
	"chainmail/server/tracing"
	"chainmail/workflow"
)

const patience = 2 * time.Minute

// TestTrace checks all spans of a call whose handler makes another call. It is made from each member
// and from a client, so the key is on the caller's member or on another one.
func TestTrace(t *testing.T) {
	type state struct{ N int }
	typ := actor.NewType("account", actor.Options[state]{})
	book := actor.Handle(typ, "book", func(_ context.Context, s *state, n int) (int, error) { s.N += n; return s.N, nil })
	move := actor.Handle(typ, "move", func(ctx context.Context, s *state, to string) (int, error) {
		s.N--
		return book.Ask(ctx, actor.Node(ctx), to, 1)
	})
	spans := tracetest.NewInMemoryExporter()
	provider := sdk.NewTracerProvider(sdk.WithSyncer(spans))
	tracer := tracing.New(provider)
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ},
		Config: func(_ int, c *chainmail.Config) { tracer.Member(c) }})
	for i, from := range []actor.Asker{c.Node(0), c.Node(1), c.Node(2), c.Client(tracer.Client)} {
		key, to := fmt.Sprint("from ", i), fmt.Sprint("to ", i)
		owner, next := fmt.Sprint("m", c.Owner("account", key)), fmt.Sprint("m", c.Owner("account", to))
		want := strings.Join([]string{
			"request",
			"  move account",
			"    activation " + owner,
			"    commit m0",
			"    commit m1",
			"    commit m2",
			"    held " + owner,
			"    run account " + owner,
			"      book account",
			"        activation " + next,
			"        commit m0",
			"        commit m1",
			"        commit m2",
			"        held " + next,
			"        run account " + next}, "\n")
		spans.Reset()
		ctx, request := provider.Tracer("test").Start(t.Context(), "request")
		if _, err := move.Ask(ctx, from, key, to); err != nil {
			t.Fatal(err)
		}
		request.End()
		got := ""
		look := time.NewTicker(10 * time.Millisecond)
		for end := time.Now().Add(patience); got != want && time.Now().Before(end); <-look.C {
			got = tree(spans.GetSpans(), trace.SpanID{}, "")
		}
		look.Stop()
		if got != want {
			t.Fatalf("the trace is\n%s\nwant\n%s", got, want)
		}
	}
	// Without a trace there are no spans of members.
	if _, err := book.Ask(t.Context(), c.Client(func(*client.Config) {}), "k", 1); err != nil {
		t.Fatal(err)
	}
	for _, s := range spans.GetSpans() {
		if !s.Parent.IsValid() && s.Name != "request" {
			t.Errorf("%s has no parent", s.Name)
		}
	}
}

// tree returns the spans below a parent, sorted, with the members that they name.
func tree(spans tracetest.SpanStubs, parent trace.SpanID, indent string) string {
	var out []string
	for _, s := range spans {
		if s.Parent.SpanID() != parent {
			continue
		}
		line := indent + s.Name
		for _, a := range s.Attributes {
			if a.Key == "chainmail.member" {
				line += " " + a.Value.AsString()
			}
		}
		if below := tree(spans, s.SpanContext.SpanID(), indent+"  "); below != "" {
			line += "\n" + below
		}
		if s.EndTime.Before(s.StartTime) {
			line += " ends before it begins"
		}
		out = append(out, line)
	}
	slices.Sort(out)
	return strings.Join(out, "\n")
}

// TestClassOfClosed makes a call at a closed member. No handler has run, so none has failed.
func TestClassOfClosed(t *testing.T) {
	spans := tracetest.NewInMemoryExporter()
	cfg := chainmail.Config{Dev: true}
	tracing.New(sdk.NewTracerProvider(sdk.WithSyncer(spans))).Member(&cfg)
	n, err := chainmail.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	n.Close()
	_, err = n.Counter().Add(t.Context(), "c", 1)
	got := spans.GetSpans()
	if len(got) != 1 {
		t.Fatalf("%d spans for %v", len(got), err)
	}
	if class := got[0].Status.Description; class != "closed" {
		t.Errorf("the span has the class %q for %v", class, err)
	}
}

// The handler of a durable message continues the trace of the handler that has sent it.
func TestTraceContinuesAcrossMessage(t *testing.T) {
	type state struct{ N int }
	typ, traces := actor.NewType("account", actor.Options[state]{}), make(chan trace.TraceID, 3)
	book := actor.Handle(typ, "book", func(ctx context.Context, _ *state, _ int) (int, error) {
		traces <- trace.SpanContextFromContext(ctx).TraceID()
		return 0, nil
	})
	pay := actor.Handle(typ, "pay", func(ctx context.Context, _ *state, n int) (int, error) { return 0, actor.Send(ctx, book, "b", n) })
	provider := sdk.NewTracerProvider()
	tracer := tracing.New(provider)
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ},
		Config: func(_ int, c *chainmail.Config) { tracer.Member(c) }})
	ctx, request := provider.Tracer("test").Start(t.Context(), "request")
	defer request.End()
	if _, err := pay.Ask(ctx, c, "a", 1, rpc.WithIdempotencyKey("id")); err != nil {
		t.Fatal(err)
	}
	if got, want := <-traces, request.SpanContext().TraceID(); got != want {
		t.Errorf("got trace %s, want %s", got, want)
	}
}

// All steps, calls and children of a run belong to the trace that has started it, also after a wait.
func TestRunIsOneTrace(t *testing.T) {
	typ := actor.NewType("account", actor.Options[struct{}]{})
	book := actor.Handle(typ, "book", func(context.Context, *struct{}, int) (int, error) { return 0, nil })
	child := workflow.New("child", func(ctx workflow.Context, _ int) (int, error) {
		return workflow.Step(ctx, "charge", func(context.Context) (int, error) { return 0, nil })
	}, workflow.Options{})
	parent := workflow.New("parent", func(ctx workflow.Context, _ int) (int, error) {
		workflow.Call(ctx, "call", book, "k", 0)
		return workflow.Child(ctx, "child", child, "", 0)
	}, workflow.Options{})
	spans := tracetest.NewInMemoryExporter()
	tracer := tracing.New(sdk.NewTracerProvider(sdk.WithSyncer(spans)))
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ, child, parent},
		Config: func(_ int, c *chainmail.Config) { tracer.Member(c) }})
	if err := parent.Start(t.Context(), c, "1", 0); err != nil {
		t.Fatal(err)
	}
	c.Skip(0)
	names, traces := map[string]bool{}, map[trace.TraceID]bool{}
	for _, s := range spans.GetSpans() {
		names[s.Name], traces[s.SpanContext.TraceID()] = true, true
	}
	if len(traces) != 1 || !names["run account"] || !names["start child"] || !names["step charge"] {
		t.Errorf("got %d traces with the spans %v, want one with the call, the child and its step", len(traces), names)
	}
}
