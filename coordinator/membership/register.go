package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"chainmail/ring"
)

// Process identifies one start of a member, and says what its store knows.
type Process struct {
	ID          string `json:"id"`
	Incarnation uint64 `json:"incarnation"`
	Start       uint64 `json:"start"`
	// Nonce is the value for Member.Nonce, or 0.
	Nonce uint64 `json:"nonce,omitempty"`
	// Starts are the start IDs and nonces that the store has recorded.
	Starts []uint64 `json:"starts,omitempty"`
	// ListedAt is a revision that has listed this incarnation, or 0 if the process knows none.
	ListedAt uint64 `json:"listed_at,omitempty"`
	// Version is that of the last placement that the process or its store has used. It shows a store
	// that is ahead of a recovered log; see Recovery.IsInLostLog.
	Version uint64 `json:"version,omitempty"`
}

// Verdict tells a process whether it may run as its member. All but MayRun are final, so a process
// can take them from any member, however old that member's placement is.
type Verdict uint8

const (
	// MayRun means that the process is listed, or may try to register.
	MayRun Verdict = iota
	// HasLeft means that this process has left on request.
	HasLeft
	// Removed means that the cluster has gone on without this incarnation. The member may start
	// again with an empty store.
	Removed
	// Replaced is like Removed, but the member has also run with another store since.
	Replaced
	// Superseded means that the store is a copy, or an older state, of the member's store.
	Superseded
	// Duplicate means that the listed process runs, with another store. That process gives this
	// verdict, not the log.
	Duplicate
)

// Verdict returns whether a process may run as its member, according to p.
func (p *Placement) Verdict(x Process) Verdict {
	m, _ := p.Record(x.ID)
	isSameStore := m.Incarnation == x.Incarnation
	isRecent := p.Revision >= x.ListedAt
	// ListedAt also shows a removal whose ban has been evicted.
	isRemoved := p.IsBanned(x.ID, x.Incarnation) || !isSameStore && x.ListedAt != 0 && isRecent
	newest := cmp.Or(m.Nonce, m.Start)
	hasUnknownStart := newest != 0 && newest != x.Start && !slices.Contains(x.Starts, newest)
	switch {
	case x.ListedAt >= Beyond(p.Revision):
		// A recovery has replaced the log of p. What that log has decided since then does not count.
		return MayRun
	case isSameStore && isRecent && hasUnknownStart:
		return Superseded // also after Left, or a refused copy would come back empty in the member's place
	case isSameStore && m.State == Left:
		// Only the process that has left on request ends without an error.
		if m.Start == x.Start && (m.Cause == CauseRequested || m.Cause == CauseShutdown) {
			return HasLeft
		}
		return Removed
	case isRemoved && hasUnknownStart && m.State != Left:
		// The member has run with another store, so the Raft log beside this one may be outdated
		// too.
		return Replaced
	case isRemoved, p.Recovered.IsInLostLog(x.Version):
		// A store that is ahead of a recovered log may have dropped keys that this log assigns to
		// it.
		return Removed
	}
	return MayRun
}

// IsBanned reports whether Banned has an incarnation.
func (p *Placement) IsBanned(id string, incarnation uint64) bool {
	return slices.Contains(p.Banned, Ban{Member: id, Incarnation: incarnation})
}

func (p *draft) register(c Register) Result {
	old, _ := p.Record(c.Member.ID)
	if p.KeepsWeight(old) {
		c.Member.Weight = old.Weight
	}
	m := c.Member
	if r := p.checkRegistration(c); r.Code != CodeOK {
		return r
	}
	i, listed := p.find(m.ID)
	// A missing store is not an empty store: replacing it could lose committed writes.
	if why := p.whyStoreIsNeeded(c); why != "" {
		return p.awaitStore(i, why)
	}
	m.Types = p.typeSet(c.Types)
	changesCounts := p.declareTypes(c.Types)
	for _, t := range c.Types {
		p.recordFields(t)
	}
	m = p.registered(old, m)
	switch {
	case !listed:
		p.Members = slices.Insert(slices.Clone(p.Members), i, m)
		p.Departed = slices.DeleteFunc(slices.Clone(p.Departed), func(d Departure) bool { return d.Member == m.ID })
	case m == old: // a retry
		return Result{Code: CodeUnchanged}
	default:
		*p.editMember(i) = m
		p.pruneTypes()
	}
	isReplacement := listed && old.Incarnation != m.Incarnation
	holdsKeys := p.Keeps(m.ID) || In(p.Base, m.ID) || In(p.Next, m.ID)
	if changesCounts || isReplacement && holdsKeys { // either changes who counts in a quorum
		p.Version++
	}
	if isReplacement {
		// The old store must not come back with stale copies. The new one has none of what the old
		// one has reported or kept.
		p.ban(m.ID, old.Incarnation)
		p.dropReports(m.ID)
		p.dropKept(m.ID)
	}
	return Result{}
}

// checkRegistration returns CodeOK if the process of c may have its ID and its settings.
func (p *draft) checkRegistration(c Register) Result {
	m := c.Member
	if m.ID == "" || m.Incarnation == 0 || m.Address == "" {
		return invalid("member %q must register with an id, an incarnation and an address", m.ID)
	}
	old, listed := p.Member(m.ID)
	// Apply has the newest placement, whatever revision the process claims to know.
	listedAt := min(c.ListedAt, p.Revision)
	x := Process{ID: m.ID, Incarnation: m.Incarnation, Start: m.Start, Starts: c.Starts,
		ListedAt: listedAt, Version: c.Version}
	switch p.Verdict(x) {
	case HasLeft, Removed, Replaced:
		return reject(CodeBanned,
			"incarnation %x of member %s was removed; start the member again to join with a new one",
			m.Incarnation, m.ID)
	case Superseded:
		return reject(CodeSuperseded, "member %s registers start %x of incarnation %x, "+
			"but its store does not know the listed start %x",
			m.ID, m.Start, m.Incarnation, cmp.Or(old.Nonce, old.Start))
	}
	// Its binary must be able to read the Raft log.
	if r := p.Unsupported(m); r.Code != CodeOK {
		return r
	}
	// Validate the ID, zone and weight now. If package ring rejected them only when the member is
	// added to the ring, every member would fail.
	alone := []ring.Member{{ID: m.ID, Zone: m.Zone, Weight: m.Weight}}
	if _, err := ring.New(ring.Params{Hash: p.Ring.Hash, VNodes: 1}, alone); err != nil {
		return invalid("%v", err)
	}
	for _, o := range p.Members {
		if o.ID != m.ID && o.Address == m.Address {
			return invalid("address %s belongs to member %s; give member %s another one, or remove %s first",
				o.Address, o.ID, m.ID, o.ID)
		}
	}
	// A delayed command of an older process must not displace the one that runs.
	if listed && old.Incarnation != m.Incarnation && old.Incarnation != c.Seen {
		return reject(CodeStale, "member %s registers incarnation %x to replace %x, but %x is listed; "+
			"read the placement and try again", m.ID, m.Incarnation, c.Seen, old.Incarnation)
	}
	// Zone and weight determine replica sets, which may change only by steps with a handoff.
	hasMoved := old.Zone != m.Zone || old.Weight != m.Weight
	if hasMoved && p.isLoading() && slices.Contains(p.Founders, m.ID) {
		return invalid("member %s loads a snapshot with zone %q and weight %d; start it with those", m.ID, old.Zone, old.Weight)
	}
	if hasMoved && p.Places(m.ID) {
		return invalid("member %s is on the ring with zone %q and weight %d; "+
			"to change them to %q and %d, remove it first",
			m.ID, old.Zone, old.Weight, m.Zone, m.Weight)
	}
	return p.checkTypes(m.ID, c.Types)
}

// registered returns a member's record after the process m has registered. old is the record
// before, or the zero Member for a new ID.
func (p *draft) registered(old, m Member) Member {
	// The log decides these fields, whatever the process has sent.
	m.State = old.State
	m.Cause = old.Cause
	m.Phase = old.Phase
	m.Marked = old.Marked
	m.Down = old.Down
	m.DiskFull = old.DiskFull
	m.Refilling = old.Refilling
	m.GivenUp = old.GivenUp
	m.StoreMissing = false
	if i := slices.IndexFunc(p.Members, func(o Member) bool { return o.Code == m.Code }); i >= 0 {
		m.Since = p.Members[i].Since
	} else if m.Code != 0 {
		m.Since = p.Revision + 1
	}
	if old.Incarnation == m.Incarnation && old.Start == m.Start { // the same process registers again
		return m
	}
	m, _ = after(m, EventRestart)
	m.Down = false
	m.Phase = Serving
	if In(p.Base, m.ID) { // others own its keys until it has seen this registration
		m.Phase = Starting
	}
	if old.Incarnation != m.Incarnation {
		m, _ = after(m, EventNewStore)
		// An empty store counts in no quorum until it has refilled its ranges.
		m.Refilling = In(p.Base, m.ID)
		m.GivenUp = m.GivenUp && m.Refilling
	}
	return m
}

// whyStoreIsNeeded returns why the empty store of c must not replace the member's durable store, or
// "" if it may. The old store may only be unmounted, and a replacement bans it permanently. So it is
// replaced only if other members can supply all its keys now.
func (p *draft) whyStoreIsNeeded(c Register) string {
	old, _ := p.Member(c.Member.ID)
	// Nothing can be saved if the old store was in memory, is this store, or was given up.
	if !old.Durable || old.Incarnation == c.Member.Incarnation || old.GivenUp {
		return ""
	}
	hasPins := slices.ContainsFunc(p.Pins, func(x Pin) bool { return x.Member == old.ID })
	if p.Keeps(old.ID) || In(p.Base, old.ID) && hasPins {
		return "it has the only copies of some keys"
	}
	base, err := p.Layout()
	if err != nil {
		return err.Error()
	}
	isSource := memoize(func(id string) bool {
		m, _ := p.Member(id)
		return id != old.ID && !m.Refilling && slices.Contains(c.Sources, id)
	})
	for _, w := range p.countPairs() {
		for _, arc := range base.Arcs() {
			set := base.Replicas(arc.Hi, w.base)
			missing := slices.DeleteFunc(slices.Clone(set), isSource)
			hasReadQuorum := len(missing) <= len(set)/2
			switch {
			case !slices.Contains(set, old.ID) || hasReadQuorum: // others have every committed write
			case len(set) == 1:
				return "it has the only copies of some keys"
			default:
				slices.Sort(missing)
				return fmt.Sprintf("some keys have no quorum without the stores of %s", strings.Join(missing, ", "))
			}
		}
	}
	return ""
}

// awaitStore records that the process of member i has started without a store that is needed. The
// process stays unregistered.
func (p *draft) awaitStore(i int, why string) Result {
	m := p.editMember(i)
	r := reject(CodeNotReady, "member %s has started without its store (incarnation %x), and %s; "+
		"stop it, mount the store in place of the new, empty one, and start it again, or start the other members; "+
		"if the store is gone permanently, `cluster status` shows how to declare it lost", m.ID, m.Incarnation, why)
	if !m.StoreMissing { // the process keeps trying, and only its first attempt needs a Raft entry
		r.Code = CodeStoreMissing
	}
	m.StoreMissing = true
	m.Down = true
	return r
}
