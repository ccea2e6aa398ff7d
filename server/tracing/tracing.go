// Package tracing sends the traces of calls to OpenTelemetry. It is a module of its own, so that
// only programs that use it depend on OpenTelemetry.
//
//	t := tracing.New(provider)
//	cfg := chainmail.Config{ ... }
//	t.Member(&cfg)
//	node, err := chainmail.Start(ctx, cfg)
//
// A call has the following spans. The first is the parent of all others, on whichever member they
// are recorded:
//
//	book bank.account    the call, at the member or client that makes it
//	  waiting            at the caller's member, if at first no member could take the message
//	  held               from the arrival at the owner of the key until the handler can run
//	  activation         the part of held in which the key is being activated
//	  run bank.account   the handler; the calls that it makes are its children
//	  commit             one span per replica, until that replica acknowledges the write
//	  confirm            like commit, for the confirmation round of a read-only call
//
// A commit completes when a majority of the replicas has acknowledged it. A slower replica has no
// span if the key's next commit begins before that replica responds.
//
// A run of a workflow belongs to the trace of the call that has started it. It has a span "step NAME" for each
// attempt of a step, and the spans of its calls and children.
//
// The trace context is propagated in the call's metadata, as the W3C Trace Context fields
// traceparent and tracestate. Span attributes name types, methods and members, but not keys,
// because keys may be personal data.
package tracing

import (
	"context"
	"errors"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"chainmail"
	"chainmail/actor"
	"chainmail/client"
	"chainmail/rpc"
)

// Tracer creates spans for members and clients. Several of them may share one Tracer.
type Tracer struct{ tracer trace.Tracer }

// New returns a Tracer that sends its spans to a provider.
func New(p trace.TracerProvider) *Tracer { return &Tracer{p.Tracer("chainmail/server/tracing")} }

// Member adds the Tracer to the configuration of a member. Interceptors that are already in the
// configuration run outside the Tracer's spans.
func (t *Tracer) Member(c *chainmail.Config) {
	c.Outgoing = append(c.Outgoing, t.call)
	c.Incoming = append(c.Incoming, t.run)
	c.Spans = t.span
}

// Client adds the Tracer to the configuration of a client.
func (t *Tracer) Client(c *client.Config) { c.Outgoing = append(c.Outgoing, t.call) }

var w3c propagation.TraceContext

// call is the outgoing interceptor. It creates the span of a call, and injects the trace context
// into the call's metadata.
func (t *Tracer) call(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
	if !trace.SpanContextFromContext(ctx).IsValid() { // a workflow makes its calls outside any span
		ctx, _ = caller(ctx, actor.Metadata(ctx))
	}
	ctx, span := t.start(ctx, m.Method+" "+m.Type, trace.SpanKindClient, m)
	defer span.End()
	sent := propagation.MapCarrier{}
	w3c.Inject(ctx, sent)
	return failed(span, next(actor.WithMetadata(ctx, sent)))
}

// run is the incoming interceptor. It creates the span of a handler if the caller sent a trace
// context.
func (t *Tracer) run(ctx context.Context, m rpc.Message, next func(context.Context) error) error {
	ctx, traced := caller(ctx, actor.Metadata(ctx))
	if !traced {
		return next(ctx)
	}
	name := "run " + m.Type
	if step, ok := strings.CutPrefix(m.Method, "step:"); ok {
		name = "step " + step
	}
	ctx, span := t.start(ctx, name, trace.SpanKindServer, m)
	defer span.End()
	if turn := actor.Current(ctx); turn != nil {
		span.SetAttributes(attribute.String("chainmail.member", turn.Member()))
	}
	return failed(span, next(ctx))
}

// span records a stage of a call outside the handler, such as activation or commit, after the
// member has reported it.
func (t *Tracer) span(s chainmail.Span) {
	ctx, traced := caller(context.Background(), s.Metadata)
	if !traced {
		return
	}
	_, span := t.tracer.Start(ctx, s.Name, trace.WithTimestamp(s.Began),
		trace.WithAttributes(attribute.String("chainmail.type", s.Type), attribute.String("chainmail.member", s.Member)))
	span.End(trace.WithTimestamp(s.Ended))
}

// caller extracts the caller's span context from a call's metadata and adds it to ctx. It reports
// whether the metadata had a valid one.
func caller(ctx context.Context, sent map[string]string) (context.Context, bool) {
	from := trace.SpanContextFromContext(w3c.Extract(context.Background(), propagation.MapCarrier(sent)))
	return trace.ContextWithRemoteSpanContext(ctx, from), from.IsValid()
}

func (t *Tracer) start(ctx context.Context, name string, kind trace.SpanKind, m rpc.Message) (context.Context, trace.Span) {
	return t.tracer.Start(ctx, name, trace.WithSpanKind(kind),
		trace.WithAttributes(attribute.String("chainmail.type", m.Type), attribute.String("chainmail.method", m.Method)))
}

// failed marks span as failed if err is not nil, and returns err. It records only the error's
// class, because the error text may contain a key.
func failed(span trace.Span, err error) error {
	if err != nil {
		span.SetStatus(codes.Error, classOf(err))
	}
	return err
}

func classOf(err error) string {
	var call *rpc.Error
	if errors.As(err, &call) {
		return string(call.Class)
	}
	if errors.Is(err, rpc.ErrClosed) {
		return "closed"
	}
	return "handler-failed"
}
