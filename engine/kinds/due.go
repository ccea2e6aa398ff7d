package kinds

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"chainmail/engine/core"
)

// Wall is a time on the clock of a key's owner, as Unix time in nanoseconds. 0 stands for no time.
type Wall uint64

// WallOf converts a time. Times before 1970 and after 2262 are clamped.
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

// Add returns w+d, clamped as by WallOf.
func (w Wall) Add(d time.Duration) Wall { return WallOf(w.Time().Add(d)) }

// Append appends w as 8 bytes in big-endian order.
func (w Wall) Append(dst []byte) []byte { return binary.BigEndian.AppendUint64(dst, uint64(w)) }

// WallIn returns the time with which data begins, or 0 if it is too short.
func WallIn(data []byte) Wall {
	if len(data) < 8 {
		return 0
	}
	return Wall(binary.BigEndian.Uint64(data))
}

// The timed pages. Each begins with the time at which the key has to act on it. core.DuePage is never
// later than any of them.
const (
	ExpiryPage     = "@expiry"                       // the key is deleted at that time
	ReminderPrefix = "@remind/"                      // followed by the name of a reminder
	DelayedPrefix  = core.MessagePrefix + "delayed/" // messages that enter their queues at that time
)

var timedPrefixes = [...]string{ExpiryPage, ReminderPrefix, DelayedPrefix}

func isTimed(page string) bool {
	return core.IsInternal(page) &&
		slices.ContainsFunc(timedPrefixes[:], func(prefix string) bool { return strings.HasPrefix(page, prefix) })
}

// IsExpired reports whether the time in a key's ExpiryPage has come. The state must then be deleted
// before any message sees it. That delete is a write, so a member with a slower clock cannot bring the
// state back.
func IsExpired(state core.Pages, now func() Wall) bool {
	data, ok := state.Data(ExpiryPage)
	return ok && WallIn(data) <= now()
}

// Expiry is the content of an ExpiryPage.
type Expiry struct {
	At      Wall // 0: never
	IsFixed bool // a handler has chosen At, so writes do not renew it
}

// ExpiryOf returns the expiry of a key.
func ExpiryOf(state core.Pages) Expiry {
	data, _ := state.Data(ExpiryPage)
	return Expiry{WallIn(data), len(data) > 8 && data[8] == 1}
}

// Change returns the change that sets the expiry of a key.
func (x Expiry) Change() core.Change {
	if x.At == 0 {
		return core.Change{Name: ExpiryPage, Delete: true}
	}
	return core.Change{Name: ExpiryPage, Data: appendBool(x.At.Append(nil), x.IsFixed)}
}

// RenewExpiry appends to the changes of a write what makes the key expire after ttl, or never if ttl is 0.
func RenewExpiry(changes []core.Change, state core.Pages, ttl time.Duration, now func() Wall) []core.Change {
	switch {
	case Deletes(changes):
	case ttl > 0:
		return append(changes, Expiry{At: now().Add(ttl)}.Change())
	case ExpiryOf(state).At != 0:
		return append(changes, Expiry{}.Change())
	}
	return changes
}

// Deletes reports whether changes delete the whole state.
func Deletes(changes []core.Change) bool {
	return slices.ContainsFunc(changes, func(c core.Change) bool { return c.Delete && c.Name == "" })
}

// UpdateDueTime extends x.Changes so that core.DuePage is no later than the earliest timed page. Normal writes
// only move it earlier, so renewing a TTL does not write the store's index. Deletes and core.DueMethod compute
// the exact time.
func UpdateDueTime(e *core.Execute, x *core.Executed) {
	isExact := e.Method == core.DueMethod || Deletes(x.Changes)
	if !isExact && !slices.ContainsFunc(x.Changes, func(ch core.Change) bool { return isTimed(ch.Name) }) {
		return
	}
	at, onlyExpired := core.DueTime(e.State)
	old, times := Wall(at), map[string]Wall{}
	if !isExact {
		times[core.DuePage] = old
	} else {
		for _, prefix := range timedPrefixes {
			for p := range e.State.Under(prefix, "") {
				times[p.Name] = WallIn(p.Data)
			}
		}
	}
	for _, ch := range x.Changes {
		if ch.Name == "" {
			maps.DeleteFunc(times, func(page string, _ Wall) bool { return core.IsStatePage(page) })
		} else if isTimed(ch.Name) {
			times[ch.Name] = WallIn(ch.Data)
		}
	}
	due, onlyExpires := Wall(0), true
	for page, at := range times {
		if at != 0 {
			due = min(cmp.Or(due, at), at)
			onlyExpires = onlyExpires && (page == ExpiryPage || page == core.DuePage && onlyExpired)
		}
	}
	switch data := due.Append(nil); {
	case due != 0 && (due != old || onlyExpires != onlyExpired || isExact && len(x.Changes) > 0):
		if onlyExpires {
			data = append(data, 1)
		}
		// Even if the time is the same, the write makes the core send DueMethod for whatever else is due.
		x.Changes = append(x.Changes, core.Change{Name: core.DuePage, Data: data})
	case due == 0 && old != 0:
		x.Changes = append(x.Changes, core.Change{Name: core.DuePage, Delete: true})
	}
}

// Expire returns the outcome that deletes an expired key. The next activation then executes e again,
// unless e is core.DueMethod.
func Expire(e *core.Execute) *core.Executed {
	x := e.Outcome()
	x.Changes, x.Again, x.Stop, x.Reason = []core.Change{{Delete: true}}, e.Method != core.DueMethod, true, "expired"
	return x
}

// ExpiryAfter returns when a key expires once changes are applied, or 0 for never.
func ExpiryAfter(state core.Pages, changes []core.Change) Wall {
	for _, ch := range slices.Backward(changes) {
		if ch.Name == ExpiryPage || ch.Name == "" {
			return WallIn(ch.Data)
		}
	}
	return ExpiryOf(state).At
}
