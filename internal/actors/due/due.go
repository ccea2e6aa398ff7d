package due

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Wall is a point in cluster time, as Unix time in nanoseconds. It is used for expiry,
// reminders and delayed messages. 0 stands for no time.
type Wall uint64

// WallOf converts t to Unix time in nanoseconds. Times before 1970 and after 2262 are clamped.
func WallOf(t time.Time) Wall {
	if t.After(time.Unix(0, math.MaxInt64)) {
		return math.MaxInt64
	}
	if t.Before(time.Unix(0, 1)) {
		return 1
	}
	return Wall(t.UnixNano())
}

// Time converts w to a time in the local time zone.
func (w Wall) Time() time.Time { return time.Unix(0, int64(w)) }

// Add returns the time w+d, clamped to the years 1970 to 2262.
func (w Wall) Add(d time.Duration) Wall { return WallOf(w.Time().Add(d)) }

// Append appends w as 8 bytes in big-endian order.
func (w Wall) Append(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, uint64(w)) }

// WallIn decodes the wall-clock time in the first 8 bytes of data. It returns 0 if data is too
// short.
func WallIn(data []byte) Wall {
	if len(data) < 8 {
		return 0
	}
	return Wall(binary.BigEndian.Uint64(data))
}

// Names of the pages that schedule work for a key: reminders and delayed messages. The
// data of each begins with the time at which it is due. The key's wake-up time, in protocol.DuePage,
// is never later than any of them.
const (
	ReminderPrefix = "@remind/"                          // followed by the name of a reminder
	DelayedPrefix  = protocol.MessagePrefix + "delayed/" // messages that enter their queues at that time
)

// timedPrefixes has all pages with work that becomes due. The data of each begins with that time.
var timedPrefixes = [...]string{protocol.ExpiryPage, ReminderPrefix, DelayedPrefix, protocol.OutcomePrefix,
	protocol.WaitingErasurePage}

func isTimed(page string) bool {
	return protocol.IsInternal(page) &&
		slices.ContainsFunc(timedPrefixes[:], func(prefix string) bool { return strings.HasPrefix(page, prefix) })
}

// IsExpired reports whether a key's TTL has run out. The state must then be deleted before any
// message sees it. That delete is a write, so a member with a slower clock cannot bring the state
// back.
func IsExpired(state protocol.Pages, now func() Wall) bool {
	at := Wall(protocol.ExpiryTime(state))
	return at != 0 && at <= now()
}

// Expiry tells when a key's state is deleted automatically. It is stored in protocol.ExpiryPage.
type Expiry struct {
	At      Wall // 0: never
	IsFixed bool // a handler has chosen At, so writes do not renew it
}

// ExpiryOf returns when the key with these pages expires. The result is zero if it never does.
func ExpiryOf(state protocol.Pages) Expiry {
	data, _ := state.Data(protocol.ExpiryPage)
	return Expiry{WallIn(data), len(data) > 8 && data[8] == 1}
}

// Change returns the page change that makes a key expire at x.At, or never if that is 0.
func (x Expiry) Change() protocol.Change {
	if x.At == 0 {
		return protocol.Change{Name: protocol.ExpiryPage, Delete: true}
	}
	return protocol.Change{Name: protocol.ExpiryPage, Data: binenc.AppendBool(x.At.Append(nil), x.IsFixed)}
}

// RenewExpiry restarts a key's TTL as part of a write. It appends to changes the page change that
// makes the key expire after ttl, or never if ttl is 0.
func RenewExpiry(changes []protocol.Change, state protocol.Pages, ttl time.Duration, now func() Wall) []protocol.Change {
	switch _, isStored := state.Data(protocol.ExpiryPage); {
	case Deletes(changes):
	case ttl > 0:
		return append(changes, Expiry{At: now().Add(ttl)}.Change())
	case isStored: // even if it cannot be decoded
		return append(changes, Expiry{}.Change())
	}
	return changes
}

// Deletes reports whether the page changes of a write delete the key's whole state.
func Deletes(changes []protocol.Change) bool {
	return slices.ContainsFunc(changes, func(c protocol.Change) bool { return c.Delete && c.Name == "" })
}

// Update makes sure that a key is woken in time for the earliest work of its pages.
// If necessary, it adds a new wake-up time (protocol.DuePage) to x.Changes. Normal
// writes only move that time earlier, so renewing a TTL does not write the store's index. Deletes
// and wake-ups compute the exact time.
func Update(e *protocol.Execute, x *protocol.Executed) {
	isExact := protocol.MethodOf(e.Method).IsWakeUp || Deletes(x.Changes)
	if !isExact && !slices.ContainsFunc(x.Changes, func(ch protocol.Change) bool { return isTimed(ch.Name) }) {
		return
	}
	at, onlyExpired := protocol.DueTime(e.State)
	old, times := Wall(at), map[string]Wall{}
	if !isExact {
		// The old time is no later than that of any page, so it stands in for them and saves a scan.
		times[protocol.DuePage] = old
	} else {
		for _, prefix := range timedPrefixes {
			for p := range e.State.Under(prefix, "") {
				times[p.Name] = WallIn(p.Data)
			}
		}
	}
	for _, ch := range x.Changes {
		if ch.Name == "" {
			// A delete removes only the state. Delayed messages and outcomes stay due.
			maps.DeleteFunc(times, func(page string, _ Wall) bool { return protocol.IsStatePage(page) })
		} else if isTimed(ch.Name) {
			times[ch.Name] = WallIn(ch.Data)
		}
	}
	due, onlyExpires := Wall(0), true
	for page, at := range times {
		if at != 0 {
			due = min(cmp.Or(due, at), at)
			// Nobody waits for the removal of an outcome either, so the same rate limit applies to it.
			isExpiry := page == protocol.ExpiryPage || protocol.IsOutcomePage(page)
			onlyExpires = onlyExpires && (isExpiry || page == protocol.DuePage && onlyExpired)
		}
	}
	switch data := due.Append(nil); {
	case due != 0 && (due != old || onlyExpires != onlyExpired || isExact && len(x.Changes) > 0):
		if onlyExpires {
			// This flag puts the key into the index of expiries, whose wake-ups have a rate limit.
			data = append(data, 1)
		}
		// A wake-up may have done only a part of the work that is due. So it writes even the same time, which
		// makes the core send DueMethod again. If it has changed nothing, that would be a busy loop.
		x.Changes = append(x.Changes, protocol.Change{Name: protocol.DuePage, Data: data})
	case due == 0 && old != 0:
		x.Changes = append(x.Changes, protocol.Change{Name: protocol.DuePage, Delete: true})
	}
}

// Expire returns the outcome that deletes an expired key instead of running message e. The next
// activation then runs e, unless e is only a wake-up (protocol.DueMethod).
func Expire(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	x.Changes = []protocol.Change{{Delete: true}}
	x.Again = !protocol.MethodOf(e.Method).IsWakeUp
	x.Stop = true
	x.Reason = "expired"
	return x
}
