package actor

import (
	"context"
	"fmt"
	"time"

	"chainmail/internal/actors/host"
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
		return fmt.Errorf("timer %q for %s: the interval %s is not positive", name, m.Name(), d)
	}
	return m.m.SetTimer(ctx, name, d, d, &req)
}

// StopTimer stops the timer that After or Every has set under name, if the handler succeeds. In a
// query it makes the query fail. It panics if ctx does not belong to an actor.
func StopTimer(ctx context.Context, name string) {
	mustTurn(ctx, "StopTimer")
	host.StopTimer(ctx, name)
}

// Remind sets a reminder, a durable timer that sends req to the actor's own method m at the given
// time, and then repeatedly at the given interval. If the interval is 0, the message is sent once.
// The reminder is stored with the state, so it survives crashes, moves and deactivation. It
// replaces a reminder with the same name.
//
// Options.OnActivate may set a reminder each time. A tick that is due then runs first, with all its
// retries. If only the time differs, and is one interval from now, the stored reminder stays.
//
// Each message takes effect once. It is never early by Now, but it is late if the actor
// could not run. Times that were missed meanwhile cause only one message. A message that fails is retried
// as with Send, and then becomes a dead letter; later times are not affected.
//
// A reminder ends when its key is deleted or expires. One that was due by the time of the expiry
// runs first, however late it is, and becomes a dead letter after 3 attempts with any error. One
// that is due after the expiry becomes a dead letter, unless it repeats. For a message that outlives
// the key, use Send with Delay.
//
// Remind returns an error if the interval is negative, in a query, after Turn.Delete, or if the
// handler of ctx has already returned.
func Remind[Req, Resp any](ctx context.Context, name string, at time.Time, every time.Duration, m *Method[Req, Resp], req Req) error {
	return m.m.SetReminder(ctx, name, at, every, &req)
}

// Cron sets a reminder that sends req to the actor's own method m whenever a cron expression
// matches in a time zone. Otherwise it is like Remind. The expression has the five fields of
// crontab(5), such as "0 7 * * MON", or six with the seconds first, or is a name such as "@daily".
// If both the day of the month and the day of the week are set, either may match; but both must if
// one of them begins with a star, as in "*/2".
// zone is a name of the IANA database, such as "Europe/Oslo"; "" means UTC.
//
// A time that daylight saving time skips fires at the end of the gap, and a time that it repeats fires once.
// An expression that matches every hour is not affected by either. Calling Cron again with the same
// arguments changes nothing. With other arguments, a tick that is overdue still runs, with the new
// message, if the new schedule has a tick since then too.
//
// If the expression or the zone is invalid, and the handler returns that error, its caller gets
// rpc.ErrRejected. For a schedule of the whole cluster, see package actor/cron.
func Cron[Req, Resp any](ctx context.Context, name, expression, zone string, m *Method[Req, Resp], req Req) error {
	return m.m.SetCron(ctx, name, expression, zone, &req)
}

// Now returns the cluster time, which reminders and TTLs go by: that of the majority of the members. It
// equals time.Now, unless this member's clock is wrong or a test has skipped time. Now panics if ctx does
// not belong to an actor.
func Now(ctx context.Context) time.Time { return mustTurn(ctx, "Now").Now() }

// ExpireAt makes the key expire at the given time, by Now, if the handler succeeds. Later writes
// do not change that time. The zero time returns to Options.TTL.
//
// An expired key is deleted as by Turn.Delete, and watchers see that. No call or list finds it afterwards,
// whatever the clocks of other members show. In a query, ExpireAt makes the query fail. It panics if ctx does
// not belong to an actor.
func ExpireAt(ctx context.Context, at time.Time) { mustTurn(ctx, "ExpireAt").ExpireAt(at) }

// StopReminder removes the reminder that Remind or Cron has set under name, if the handler succeeds. In a
// query it makes the query fail. It panics if ctx does not belong to an actor.
func StopReminder(ctx context.Context, name string) {
	mustTurn(ctx, "StopReminder")
	host.StopReminder(ctx, name)
}
