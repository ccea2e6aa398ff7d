package core

import (
	"fmt"
	"time"
)

// maxChangeWait is how long a message waits for a change. Its caller may be gone long before its deadline.
const maxChangeWait = 10 * time.Second

// awaitsChange reports whether a message may wait for long although all is well.
func (r *Request) awaitsChange() bool { return r.Method == WatchMethod || r.Method == WorkMethod }

// wait keeps a message until the state changes, because its handler has found nothing new, see
// Executed.Waits. The replicas have just confirmed that it saw the newest state. So a message does
// not wait for long at an owner that another member has replaced: its caller sends it again when its
// time is up.
func (o *owner) wait(a *activation, x *pendingAnswer) {
	h := x.held
	// The other half of the room is for messages that do not wait for a change. But one message may
	// always wait if there is no other, or its caller would ask without end.
	maxMessages, maxBytes := (o.cfg.Limits.Held+1)/2, max(o.cfg.Limits.HeldBytes/2, h.size())
	switch {
	case h.id == 0: // it was answered, because its time was up
		return
	case !o.total.take(h.size(), maxMessages, maxBytes):
		o.callers.answer(h, Result{Code: CodeOverloaded, Text: fmt.Sprintf("member %s holds %d messages", o.cfg.Self, o.total.messages.Load())})
		return
	}
	o.held++
	o.waiting++
	o.heldBytes += h.size()
	h.until = min(h.until, h.came.Add(2*maxChangeWait)) // leaves time to run it once more
	a.waiting = append(a.waiting, h)
	if x.writes || a.stamp != x.result.Stamp {
		o.resume(a)
	}
	o.watchDeadline(a, h.waitEnd())
}

// waitEnd returns when a message stops waiting for a change. "Nothing is new" is the usual answer, so
// it must arrive in time on a slow network, too.
func (h *held) waitEnd() Time { return min(h.until-(h.until-h.came)/8, h.came.Add(maxChangeWait)) }

// resume puts the messages that wait for a change into the mailbox, to run them again.
func (o *owner) resume(a *activation) {
	if len(a.waiting) > 0 {
		o.waiting -= len(a.waiting)
		a.mailbox = append(a.mailbox, a.waiting...)
		a.waiting = nil
	}
}

// expireWaiting answers the messages that have waited for a change in vain.
func (o *owner) expireWaiting(a *activation) {
	keep := a.waiting[:0]
	for _, h := range a.waiting {
		if h.waitEnd() > o.now {
			keep = append(keep, h)
			continue
		}
		o.unhold(h)
		o.waiting--
		o.callers.answer(h, Result{Stamp: a.stamp})
	}
	clear(a.waiting[len(keep):])
	a.waiting = keep
	o.rest(a)
}
