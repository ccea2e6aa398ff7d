package status

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
)

// ages tracks how long each condition that can block a change has lasted, such as a member being
// down. It records when this member first observed it. Clocks of different members are never
// compared.
type ages struct {
	mu    sync.Mutex
	since map[string]time.Time
}

// update records which conditions that can block a change hold in a new placement. Those that held
// before keep their start times.
func (a *ages) update(p *membership.Placement) {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.since
	a.since = map[string]time.Time{}
	for _, condition := range conditions(p) {
		a.since[condition] = old[condition]
		if a.since[condition].IsZero() {
			a.since[condition] = time.Now()
		}
	}
}

func (a *ages) get() map[string]time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := map[string]time.Duration{}
	for condition, at := range a.since {
		out[condition] = time.Since(at)
	}
	return out
}

// Names of the conditions that can block a change. Those that end in a space are followed by a
// member ID.
const (
	leaderless  = "no leader"
	paused      = "paused"
	inStage     = "stage"
	isDown      = "down "
	isRefilling = "refilling "
	isRemoved   = "removed "
)

// conditions returns the names of the conditions in a placement that a change may be waiting on.
func conditions(p *membership.Placement) (out []string) {
	if p.Running != nil {
		out = append(out, fmt.Sprint(inStage, p.StageBegan))
		if p.Running.Paused {
			out = append(out, paused)
		}
	}
	for _, m := range p.Members {
		if m.Down {
			out = append(out, isDown+m.ID)
		}
		if m.Refilling {
			out = append(out, isRefilling+m.ID)
		}
		if isRemovedButListed(m) {
			out = append(out, isRemoved+m.ID)
		}
	}
	return out
}

// isRemovedButListed reports whether m was removed by a change but is still listed in the placement.
func isRemovedButListed(m membership.Member) bool {
	return m.State == membership.Draining || m.State == membership.Left
}

// view is a snapshot of the data needed to explain why a change is blocked.
type view struct {
	p       *membership.Placement
	log     coordinator.Status
	members map[string]admin.MemberStatus
	ages    map[string]time.Duration // for each condition, the longest time that any member has observed it

	withoutQuorum map[string]bool // cache of isNeededForQuorum, which is asked for each source of each fill
}

func (r *Reporter) view(p *membership.Placement, members []admin.MemberStatus) *view {
	v := &view{p: p, log: r.Log.Status(), members: map[string]admin.MemberStatus{}, ages: r.conditionAges()}
	for _, m := range members {
		v.members[m.ID] = m
		for condition, age := range m.Seen {
			v.ages[condition] = max(v.ages[condition], age)
		}
	}
	return v
}

// conditionAges returns how long this member has observed each condition that can block a change,
// such as a member being down or Raft having no leader.
func (r *Reporter) conditionAges() map[string]time.Duration {
	out := r.ages.get()
	if st := r.Log.Status(); st.LeaderID == "" {
		out[leaderless] = st.LastContact
	}
	return out
}

// waits returns everything that the running change is waiting for. If no change is running, it
// returns why removed members are still listed.
func (v *view) waits() (out []admin.Wait) {
	if v.log.LeaderID == "" {
		out = v.leaderWaits()
	}
	if v.p.Running == nil {
		for _, m := range v.p.Members {
			if isRemovedButListed(m) {
				out = append(out, v.removalWaits(m)...)
			}
		}
		return out
	}
	if v.p.Running.Paused {
		out = append(out, admin.Wait{Why: "the change is paused", For: v.ages[paused], Help: "to continue: cluster change resume"})
	}
	waiting := membership.Waiting(v.p)
	for _, w := range waiting {
		for _, x := range v.causes(w) {
			// Several receivers may wait for the same source. Name each member once.
			if !slices.ContainsFunc(out, func(o admin.Wait) bool { return o.Member == x.Member }) {
				out = append(out, x)
			}
		}
	}
	// All ranges are filled, but a change also waits until the intended voters have their votes.
	if len(waiting) == 0 && v.p.Stage == membership.StageSwitch {
		out = append(out, v.promotionWaits()...)
	}
	return out
}

// leaderWaits explains to an operator why there is no Raft leader. It returns one reason for each
// unreachable voter, or a general one if all are reachable.
func (v *view) leaderWaits() (out []admin.Wait) {
	for _, s := range v.log.Servers {
		if s.Voter && !v.members[s.ID].Reachable {
			out = append(out, admin.Wait{Member: s.ID, Down: true,
				Why: "the log has no leader, and this voter cannot be reached",
				For: v.ages[leaderless], Help: restartHint + "; if it was replaced, " +
					`list a running member in "retry_join"; if most voters are gone permanently: ` +
					"cluster operator recover"})
		}
	}
	if out == nil {
		out = append(out, admin.Wait{Why: "the log has no leader", For: v.ages[leaderless],
			Help: "to see which members reach each other: cluster members"})
	}
	return out
}

const restartHint = "start it again: cluster agent --config FILE"

// startHint returns how to bring back a member that is down.
func startHint(m membership.Member) string {
	if m.StoreMissing {
		return "mount its store, and " + restartHint
	}
	return restartHint
}

// causes returns the reasons why a member has not finished its part of the active step.
func (v *view) causes(w membership.Waiter) (out []admin.Wait) {
	m, stage := v.members[w.Member], v.ages[fmt.Sprint(inStage, v.p.StageBegan)]
	one := func(age time.Duration, help, format string, args ...any) []admin.Wait {
		return []admin.Wait{{Member: w.Member, Down: w.Down, Why: fmt.Sprintf(format, args...), For: age, Help: help}}
	}
	switch {
	case m.StoreMissing:
		return one(v.ages[isDown+w.Member],
			startHint(m.Member)+"; if the store is lost: "+DeclareLostCommand(append(UnavailableReplicas(v.p), m.ID)...),
			"it has started without its store")
	case w.Down && m.Problem != "":
		// Its process answers, although it is marked down. A hung disk write has that effect.
		return one(v.ages[isDown+w.Member], v.withRemovalHint(w.Member, "look at its disk, and "+restartHint),
			"it cannot serve: %s", m.Problem)
	case w.Down:
		return one(v.ages[isDown+w.Member], v.withRemovalHint(w.Member, restartHint), "it is down")
	case !m.Reachable:
		return one(stage, v.withRemovalHint(w.Member, restartHint), "it does not answer: %s", m.Error)
	case m.Problem != "":
		// Unless something hangs, the problem is scarce memory; see localStatus.
		return one(stage, v.withRemovalHint(w.Member, "give its process more memory, and "+restartHint),
			"it takes no more copies: %s", m.Problem)
	case m.Store.Full:
		return one(stage, v.withRemovalHint(w.Member, "free some space or enlarge its disk"), "its disk is full")
	}
	// The member itself is healthy. If a source stalls it, the operator must look at that source.
	rate := v.p.Limits.Rate
	for _, f := range m.Filling {
		for _, s := range pendingSources(f) {
			from, _ := v.p.Member(s.Member)
			if rate > 0 && !from.Down && !from.Refilling { // the source may just be rate-limited
				continue
			}
			why := fmt.Sprintf("member %s needs its copies, and gets none: %s", w.Member, s.Why)
			age := v.ages[isDown+s.Member]
			help := startHint(from)
			switch {
			case !from.Down && from.Refilling:
				// The source has lost its own copies, and recovers without an operator.
				age = v.ages[isRefilling+s.Member]
				help = progressHint
			case !from.Down:
				// Both members are up, so the link between them is the likely cause.
				age = stage
				help = v.withRemovalHint(w.Member, "look at the network between them: cluster members --detailed")
			case v.isNeededForQuorum(from.ID): // otherwise the others have its copies, and the change goes on
				help += "; if its disk is lost, give up what is missing: " +
					DeclareLostCommand(append(UnavailableReplicas(v.p), from.ID)...)
			}
			out = append(out, admin.Wait{Member: s.Member, Down: from.Down, Why: why, For: age, Help: help})
		}
	}
	switch {
	case out != nil:
		return out
	case rate > 0 && len(m.Filling) > 0:
		return one(stage, "to lift the limit: cluster limits --rate 0", "it fetches no more than %d bytes of copies per second", rate)
	case m.Refilling:
		return one(v.ages[isRefilling+w.Member], progressHint, "it has lost its copies and fetches them again, or tries its program on them")
	}
	return one(stage, progressHint, "it is fetching or checking copies")
}

const progressHint = "wait; the lines \"filling\" of cluster change status show how far it is"

// DeclareLostCommand returns the command line with which an operator gives up the data of members.
func DeclareLostCommand(ids ...string) string {
	sorted := slices.Sorted(slices.Values(ids))
	return "cluster operator declare-lost " + strings.Join(slices.Compact(sorted), " ")
}

// UnavailableReplicas returns the members that have ranges in the active step, and are down or refilling.
// A declaration of loss has to name them all, because each may have the only copies of some keys.
func UnavailableReplicas(p *membership.Placement) (ids []string) {
	for _, m := range p.Members {
		hasRanges := membership.In(p.Base, m.ID) || membership.In(p.Next, m.ID)
		if hasRanges && (m.Down || m.Refilling) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// IsAnyNeededForQuorum reports whether some keys of p lack a majority of their replicas until one of the given
// members is back.
func IsAnyNeededForQuorum(p *membership.Placement, ids []string) bool {
	return slices.ContainsFunc(ids, (&view{p: p}).isNeededForQuorum)
}

// isNeededForQuorum reports whether a member holds keys whose available replicas are no majority.
func (v *view) isNeededForQuorum(id string) bool {
	if v.withoutQuorum == nil {
		v.withoutQuorum = map[string]bool{}
		unavailable := UnavailableReplicas(v.p)
		isMissing := func(id string) bool { return slices.Contains(unavailable, id) }
		for _, n := range v.p.ReplicaCounts() {
			for set := range v.p.ReplicaSets(n) {
				if membership.HasMajority(set, isMissing) {
					continue
				}
				for _, replica := range set {
					v.withoutQuorum[replica] = true
				}
			}
		}
	}
	return v.withoutQuorum[id] || v.p.Keeps(id)
}

// pendingSources returns the stalled sources that block a fill. It returns nil while any
// unfinished source is still sending.
func pendingSources(f admin.Filling) (out []admin.FillSource) {
	for _, s := range f.Sources {
		if !s.Done && s.Why == "" {
			return nil
		}
		if !s.Done {
			out = append(out, s)
		}
	}
	return out
}

// withRemovalHint extends advice for an operator with the command that removes the given member,
// if the running change could then continue without it. One report may call it for every member of
// an overloaded cluster, so it must be cheap.
func (v *view) withRemovalHint(id, help string) string {
	q := membership.ChangeCommand{Remove: []string{id}, Retarget: true}
	next, r := membership.Apply(*v.p, membership.Command{Change: &q})
	waitsForID := func(w membership.Waiter) bool { return w.Member == id }
	if r.Code != membership.CodeOK || slices.ContainsFunc(membership.Waiting(&next), waitsForID) {
		return help
	}
	return help + "; or go on without it: cluster change apply --retarget --remove " + id
}

// promotionWaits explains to an operator which members have to be promoted to Raft voter before
// the change ends.
func (v *view) promotionWaits() (out []admin.Wait) {
	for _, s := range v.log.Servers {
		if m, ok := v.p.Member(s.ID); ok && !s.Voter && !m.NonVoter && membership.In(v.p.Next, s.ID) {
			lag := plural.Of(v.members[s.ID].LogLag, "entry", "entries")
			out = append(out, admin.Wait{Member: s.ID, Why: fmt.Sprintf("it may get a Raft vote first; its log is %s behind", lag),
				For: v.ages[fmt.Sprint(inStage, v.p.StageBegan)], Help: "the change ends in a few seconds in any case"})
		}
	}
	return out
}

// removalWaits returns the reasons why a removed member is still listed in the placement.
func (v *view) removalWaits(m membership.Member) (out []admin.Wait) {
	s, age := v.members[m.ID], v.ages[isRemoved+m.ID]
	one := func(help, format string, args ...any) []admin.Wait {
		return []admin.Wait{{Member: m.ID, Down: m.Down, Why: fmt.Sprintf(format, args...), For: age, Help: help}}
	}
	if m.State == membership.Draining && m.Cause == membership.CauseDown && !m.Down {
		return one("keep it running: the leader puts it back on the ring", "it was removed while it was down, and is up again")
	}
	if v.p.Keeps(m.ID) {
		help := "keep it running until its keys have moved; those of members that were down later move first"
		if m.Down {
			help = startHint(m) + "; if its disk is lost, give its copies up: " + DeclareLostCommand(m.ID)
		}
		return one(help, "it was removed, and has the only copies of keys with one replica")
	}
	// Check its vote before its copies, because the last answers allow ending the process.
	votes, others, down := v.votes(m.ID)
	const help = "let it finish; only if it hangs, its process may be ended, because a majority of the others has its copies"
	switch up := others - len(down); {
	case votes && up <= others/2 && len(down) > 0: // the others have no majority among themselves
		for _, id := range down {
			out = append(out, admin.Wait{Member: id, Down: true,
				Why: fmt.Sprintf("member %s was removed, and cannot give up its vote while %s is down", m.ID, id),
				For: min(age, v.ages[isDown+id]), Help: restartHint + "; or remove it, too: cluster change apply --remove " + id})
		}
		return out
	case votes && up <= (others+1)/2: // Raft still needs its vote until it has been demoted
		return one("do not end its process: the leader is about to take its vote",
			"it was removed, and the log has no majority without its vote yet")
	case !v.p.Needs(m.ID): // this is shown beside "may be switched off"
		return one("its process may be ended", "it is no longer needed, and is only listed until it has stopped")
	case s.Reachable && s.Orphans+s.Activations > 0:
		return one(help, "it was removed, and still has %s and %s",
			plural.Of(s.Orphans, "copy", "copies"), plural.Of(s.Activations, "activation", "activations"))
	}
	return one(help, "it was removed, and has not ended yet")
}

// votes reports whether a member is a Raft voter. It also returns the number of other voters, and
// the IDs of those that are down.
func (v *view) votes(id string) (votes bool, others int, down []string) {
	for _, s := range v.log.Servers {
		switch {
		case s.ID == id:
			votes = s.Voter
		case s.Voter:
			others++
			if m, _ := v.p.Member(s.ID); m.Down {
				down = append(down, s.ID)
			}
		}
	}
	return votes, others, down
}
