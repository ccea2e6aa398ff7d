package actor

import (
	"context"
	"fmt"
	"time"

	"chainmail/internal/host"
)

// After sets a timer that sends req to the actor's own method m once, after d. The timer is set
// only if the handler succeeds, and ends with the activation. It replaces a timer with the same
// name. After returns an error in a Query, or if the handler of ctx has already returned.
func After[Req, Resp any](ctx context.Context, name string, d time.Duration, m *Method[Req, Resp], req Req) error {
	return m.m.SetTimer(ctx, name, d, 0, &req)
}

// Every sets a timer that repeatedly sends req to the actor's own method m. The first message is sent
// after d, and each later one d after the previous one was answered. The timer is set only if the
// handler succeeds, and replaces a timer with the same name. It ends with the activation, so
// Options.OnActivate is the usual place to call Every. Every returns an error if d is not positive, in
// a query, or if the handler of ctx has already returned.
func Every[Req, Resp any](ctx context.Context, name string, d time.Duration, m *Method[Req, Resp], req Req) error {
	if d <= 0 {
		return fmt.Errorf("timer %q for %s: the interval %s is not above 0", name, m.Name(), d)
	}
	return m.m.SetTimer(ctx, name, d, d, &req)
}

// StopTimer stops the timer that After or Every has set under name, if the handler succeeds. In a
// query it makes the query fail.
func StopTimer(ctx context.Context, name string) { host.StopTimer(ctx, name) }

// Remind sets a durable timer that sends req to the actor's own method m at time at, and then at
// intervals of every. If every is 0, the message is sent once. The reminder is stored with the
// state, so it survives crashes, moves and deactivation. Each message takes effect once, but may
// be late if the actor could not run. Times refer to the owner's clock. It replaces a reminder
// with the same name. Remind returns an error if every is negative, in a query, or if the handler
// of ctx has already returned.
func Remind[Req, Resp any](ctx context.Context, name string, at time.Time, every time.Duration, m *Method[Req, Resp], req Req) error {
	return m.m.SetReminder(ctx, name, at, every, &req)
}

// StopReminder removes the reminder that Remind has set under name, if the handler succeeds. In a
// query it makes the query fail.
func StopReminder(ctx context.Context, name string) { host.StopReminder(ctx, name) }
