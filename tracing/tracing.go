// Package tracing sends the traces of calls to OpenTelemetry. It is a module of its own, so that
// only programs that use it depend on OpenTelemetry.
//
//	t := tracing.New(provider)
//	cfg := chainmail.Config{ ... }
//	t.Member(&cfg)
//	node, err := chainmail.Start(ctx, cfg)
//
// A call has these spans. All but the first have the first as their parent, wherever they happen:
//
//	book bank.account    the call, at the member or client that makes it
//	  waiting            at the caller's member, if at first no member could take the message
//	  held               from the arrival at the owner of the key until the handler can run
//	  activation         the part of that in which the key is being activated
//	  run bank.account   the handler; its own calls are below it
//	  commit             until one replica has agreed to the change, for each replica
//	  confirm            the same for a read that changes nothing
//
// The commit is complete when a majority has agreed. The span of a slower replica is missing if the
// next commit of the key begins before that replica has answered.
//
// The trace travels in the metadata of the call, as traceparent and tracestate of W3C Trace Context.
// The attributes name types, methods and members, but not keys, because keys may be personal data.
package tracing

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"chainmail"
	"chainmail/actor"
	"chainmail/client"
)

// Tracer makes spans for members and clients. It may be used for several of them.
type Tracer struct{ tracer trace.Tracer }

// New returns a Tracer that sends its spans to a provider.
func New(p trace.TracerProvider) *Tracer { return &Tracer{p.Tracer("chainmail/tracing")} }

// Member adds the Tracer to the configuration of a member. Interceptors that are already there run
// around its spans.
func (t *Tracer) Member(c *chainmail.Config) {
	c.Outgoing = append(c.Outgoing, t.call)
	c.Incoming = append(c.Incoming, t.run)
	c.Spans = t.span
}

// Client adds the Tracer to the configuration of a client.
func (t *Tracer) Client(c *client.Config) { c.Outgoing = append(c.Outgoing, t.call) }

var w3c propagation.TraceContext

// call makes the span of a call.
func (t *Tracer) call(ctx context.Context, m actor.Message, next func(context.Context) error) error {
	ctx, span := t.start(ctx, m.Method+" "+m.Type, trace.SpanKindClient, m)
	defer span.End()
	sent := propagation.MapCarrier{}
	w3c.Inject(ctx, sent)
	return failed(span, next(actor.WithMetadata(ctx, sent)))
}

// run makes the span of a handler.
func (t *Tracer) run(ctx context.Context, m actor.Message, next func(context.Context) error) error {
	ctx, traced := caller(ctx, actor.Metadata(ctx))
	if !traced {
		return next(ctx)
	}
	ctx, span := t.start(ctx, "run "+m.Type, trace.SpanKindServer, m)
	defer span.End()
	if turn := actor.Current(ctx); turn != nil {
		span.SetAttributes(attribute.String("chainmail.member", turn.Member()))
	}
	return failed(span, next(ctx))
}

// span makes a span of what a member has done besides running the handler.
func (t *Tracer) span(s chainmail.Span) {
	ctx, traced := caller(context.Background(), s.Metadata)
	if !traced {
		return
	}
	_, span := t.tracer.Start(ctx, s.Name, trace.WithTimestamp(s.Began),
		trace.WithAttributes(attribute.String("chainmail.type", s.Type), attribute.String("chainmail.member", s.Member)))
	span.End(trace.WithTimestamp(s.Ended))
}

// caller returns a context with the span of the caller, and whether there is one.
func caller(ctx context.Context, sent map[string]string) (context.Context, bool) {
	from := trace.SpanContextFromContext(w3c.Extract(context.Background(), propagation.MapCarrier(sent)))
	return trace.ContextWithRemoteSpanContext(ctx, from), from.IsValid()
}

func (t *Tracer) start(ctx context.Context, name string, kind trace.SpanKind, m actor.Message) (context.Context, trace.Span) {
	return t.tracer.Start(ctx, name, trace.WithSpanKind(kind), trace.WithAttributes(attribute.String("chainmail.type", m.Type), attribute.String("chainmail.method", m.Method)))
}

// failed records an error of a call or handler, and returns it. Its text may name a key, so only
// its class is recorded.
func failed(span trace.Span, err error) error {
	if err != nil {
		span.SetStatus(codes.Error, classOf(err))
	}
	return err
}

func classOf(err error) string {
	var call *client.Error
	if errors.As(err, &call) {
		return call.Code()
	}
	if errors.Is(err, client.ErrClosed) {
		return "closed"
	}
	return "handler-failed"
}
