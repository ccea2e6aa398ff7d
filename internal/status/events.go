package status

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/plural"
	"chainmail/ring"
)

// maxEvents is the number of cluster events, such as a member going down, that a member keeps for
// operators. Older ones are dropped.
const maxEvents = 256

type events struct {
	mu     sync.Mutex
	list   []admin.Event
	seq    uint64
	more   chan struct{} // closed and replaced at each event
	closed bool

	last *membership.Placement // the last placement turned into events; used only by Changed
}

func (e *events) add(at time.Time, version uint64, text string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.seq++
	e.list = append(e.list, admin.Event{Seq: e.seq, At: at, Version: version, Text: text})
	if len(e.list) > maxEvents {
		// A few rounds of the balancer must not push all other events out.
		oldest := slices.IndexFunc(e.list[:maxEvents/2], func(x admin.Event) bool { return strings.HasPrefix(x.Text, moveEventPrefix) })
		e.list = slices.Delete(e.list, max(oldest, 0), max(oldest, 0)+1)
	}
	if !e.closed {
		close(e.more)
		e.more = make(chan struct{})
	}
}

// Happened adds an event of this member, such as a memory shortage, to the recent events that
// operators see.
func (r *Reporter) Happened(text string) { r.events.add(time.Now(), r.Log.Placement().Version, text) }

// Close closes the channel that Events returns, so that nobody waits for further events.
func (r *Reporter) Close() {
	e := &r.events
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.closed {
		e.closed = true
		close(e.more)
	}
}

// Changed records and logs an event for each placement change since the last call. The first
// placement causes no events. Events from before this process started are recorded but not logged,
// because an earlier process has already logged them.
func (r *Reporter) Changed() {
	e := &r.events
	revision := uint64(0)
	if e.last != nil {
		revision = e.last.Revision
	}
	for _, p := range r.Log.PlacementsAfter(revision) {
		r.ages.update(p)
		at := time.Now()
		if p.At != 0 {
			at = time.UnixMilli(p.At)
		}
		log := func(text string) {
			if !at.Before(r.Began) {
				r.Logger.Info("the cluster has changed", "version", p.Version, "event", text)
			}
		}
		for _, text := range differences(e.last, p) {
			e.add(at, p.Version, text)
			log(text)
		}
		for _, x := range changedPreferences(e.last, p) {
			e.add(at, p.Version, describeMove(x.Type+"/"+x.Key, x))
			log(describeMove(protocol.HashedKey(x.Type, x.Token), x)) // names of keys may be personal data
		}
		e.last = p
	}
}

// differences describes what has happened between two placements. old is nil for the first one.
func differences(old, p *membership.Placement) (out []string) {
	// At version 0, the cluster has not been formed yet.
	if old == nil || p.Version == 0 {
		return nil
	}
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	for _, m := range p.Members {
		o, ok := old.Member(m.ID)
		switch {
		case !ok:
			add("member %s registered", m.ID)
		case o.Incarnation != m.Incarnation && m.Incarnation == 0:
			// A declared loss resets the incarnation of a member that is down.
			add("what member %s had was given up", m.ID)
		case o.Incarnation != m.Incarnation:
			add("member %s came back with an empty store", m.ID)
		case m.StoreMissing && !o.StoreMissing:
			add("member %s has started without its store", m.ID)
		case m.Nonce != 0 && m.Nonce != o.Nonce:
			// A member registers a new nonce each time that it refuses a copy of its store.
			add("a process with a copy of the store of member %s was refused", m.ID)
		case m.State == membership.Left:
			// It is meant to stop, so that is no failure.
		case o.Phase != m.Phase && !m.Down:
			// The phase stopped also marks a member as down, which the next case reports instead.
			add("member %s is %s", m.ID, m.Phase)
		case o.Down != m.Down:
			add("member %s is %s", m.ID, map[bool]string{true: "down", false: "up"}[m.Down])
		case o.Refilling && !m.Refilling:
			add("member %s holds its ranges again", m.ID)
		}
		// That a member has left is reported below, once it is no longer listed.
		if m.State != membership.Left && (o.State != m.State || o.Cause != m.Cause) {
			add("member %s is %s", m.ID, m.StateText())
		}
	}
	for _, m := range old.Members {
		if _, ok := p.Member(m.ID); !ok {
			add("member %s has left", m.ID)
		}
	}
	if p.HeldBack.Check != "" && p.HeldBack.String() != old.HeldBack.String() {
		add("%s", p.HeldBack)
	}
	if p.RemovalsSuspended != old.RemovalsSuspended {
		add("automatic removals are %s", map[bool]string{true: "suspended", false: "resumed"}[p.RemovalsSuspended])
	}
	out = append(out, steeringEvents(&old.Steering, &p.Steering)...)
	if p.Delivery.Paused != old.Delivery.Paused {
		add("delivery of durable messages is %s", map[bool]string{true: "paused", false: "resumed"}[p.Delivery.Paused])
	}
	out = append(out, restoresOnlyIn(&old.Delivery, &p.Delivery, "the pause for a restore of %s has ended")...)
	out = append(out, restoresOnlyIn(&p.Delivery, &old.Delivery, "delivery is paused for a restore of %s")...)
	out = append(out, changes(old.Changes(), p.Changes())...)
	inherited := membership.Inheritances(membership.Steps(old))
	for _, s := range membership.Steps(p) {
		if s.Kind == ring.Swap && inherited[s.Member.ID] != s.Leaver {
			add("member %s inherits the tokens of %s", s.Member.ID, s.Leaver)
		}
	}
	sameStep := p.Running != nil && old.Running != nil && p.Running.ID == old.Running.ID && p.Running.StepDone == old.Running.StepDone
	if sameStep && old.Stage == membership.StageSwitch && p.Stage == membership.StageCopy {
		add("change %s copies again: a member that it needs is down, has lost its copies, or has a full disk", p.Running.ID)
	}
	// Scheduled backups would push all other events out of the list within two days.
	isForSnapshot := p.Version == old.Version+1 && !slices.Equal(p.Delivery.Snapshots, old.Delivery.Snapshots)
	if p.Version != old.Version && !isForSnapshot {
		add("placement %s", p)
	}
	// Without a ring, no members count as missing, so the first ring would look like a loss of
	// members.
	if was, is := old.MissingMembers(), p.MissingMembers(); was != is && len(old.Base) > 0 {
		if is > 0 {
			add("the ring has %s, %d too few for the replicas that keys are to have", plural.Of(len(p.Base), "member", "members"), is)
		} else {
			add("the ring has enough members for all replicas again")
		}
	}
	return out
}

// restoresOnlyIn formats the restores that a has, and b lacks.
func restoresOnlyIn(a, b *membership.Delivery, format string) (out []string) {
	for _, r := range a.Restores {
		if !b.HasRestore(r.ID) {
			out = append(out, fmt.Sprintf(format, r))
		}
	}
	return out
}

// changes describes the membership changes that began, ended, paused or resumed between two lists.
// Both lists are sorted newest first.
func changes(old, list []membership.Change) (out []string) {
	for _, ch := range slices.Backward(list) {
		i := slices.IndexFunc(old, func(o membership.Change) bool { return o.ID == ch.ID })
		was := membership.Change{}
		if i >= 0 {
			was = old[i]
		} else {
			out = append(out, describeStart(ch))
		}
		switch {
		case was.Outcome != ch.Outcome && ch.Because != "":
			out = append(out, fmt.Sprintf("change %s %s: %s", ch.ID, ch.Outcome, ch.Because))
		case was.Outcome != ch.Outcome:
			out = append(out, fmt.Sprintf("change %s %s", ch.ID, ch.Outcome))
		case was.Paused != ch.Paused:
			out = append(out, fmt.Sprintf("change %s %s", ch.ID, map[bool]string{true: "paused", false: "resumed"}[ch.Paused]))
		}
	}
	return out
}

// describeStart describes a change that has just begun.
func describeStart(ch membership.Change) string {
	text := "change " + ch.ID + " begins:"
	members := []string{"+" + strings.Join(ch.Add, " +"), "-" + strings.Join(ch.Remove, " -")}
	for _, x := range append(members, membership.Texts(ch.Replicas)...) {
		if len(x) > 1 {
			text += " " + x
		}
	}
	for _, w := range ch.Weights {
		text += " weight " + w.String()
	}
	if ch.By != "" {
		text += ", by " + ch.By
	}
	if ch.Why != "" {
		text += ", because of: " + ch.Why
	}
	return text
}

// Events returns the recent cluster events, such as a member going down, that follow the given
// sequence number. The channel is closed at the next event.
func (r *Reporter) Events(after uint64) ([]admin.Event, <-chan struct{}) {
	r.events.mu.Lock()
	defer r.events.mu.Unlock()
	var out []admin.Event
	for _, x := range r.events.list {
		if x.Seq > after {
			out = append(out, x)
		}
	}
	return out, r.events.more
}
