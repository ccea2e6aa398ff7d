package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
	"chainmail/ring"
)

// The levels of an admin.StatusProblem.
const (
	levelBad     = admin.LevelBad
	levelWarning = admin.LevelWarning
	levelNotice  = admin.LevelNotice
	levelGood    = "good" // only in a Headline: there is no problem
)

// NoClusterHint is the advice for a member that belongs to no cluster.
const NoClusterHint = "cluster join ADDR, or for a new cluster: cluster bootstrap --voter ID=HOST:PORT ..."

// facts is what the problems of a cluster are derived from.
type facts struct {
	Status
	placement  *membership.Placement
	activity   admin.Overview      // empty if the other members were not asked
	indexes    []admin.IndexStatus // empty then too, and unless one is being rebuilt
	noLeader   string              // why the asked member reaches no leader
	awaitsVote bool                // the asked member should be a voter, and is none yet
}

type problemList []admin.StatusProblem

func (l *problemList) add(level, text, next string) {
	*l = append(*l, admin.StatusProblem{Level: level, Text: text, Next: next})
}

// problemsOf judges a cluster, for the command status, its exit code and the console. The result is
// sorted by level. Within a level it keeps the order of the code below, where causes precede their effects.
func problemsOf(f facts) []admin.StatusProblem {
	list := problemList{}
	list.addRaft(f)
	list.addMembers(f)
	list.addCalls(f)
	list.addRing(f)
	list.addPrograms(f)
	list.addBackups(f)
	levels := []string{levelBad, levelWarning, levelNotice}
	slices.SortStableFunc(list, func(a, b admin.StatusProblem) int {
		return cmp.Compare(slices.Index(levels, a.Level), slices.Index(levels, b.Level))
	})
	return list
}

// addRaft adds the problems of the asked member with its cluster and the Raft log.
func (l *problemList) addRaft(f facts) {
	notReady := ""
	if i := slices.IndexFunc(f.Checks, func(c admin.Check) bool { return !c.OK }); i >= 0 { // later checks depend on it
		notReady = fmt.Sprintf("member %s is not ready: %s", f.Member, f.Checks[i].Why)
	}
	if i := slices.IndexFunc(f.Conflicts, admin.Conflict.IsSplit); i >= 0 {
		l.add(levelBad, f.Conflicts[i].Text, "cluster status, on the members of both logs")
	} else if len(f.Conflicts) > 0 {
		l.add(levelNotice, "another cluster answers: "+f.Conflicts[0].Text, `check "retry_join" and DNS`)
	}
	switch {
	case f.NotJoined != "":
		l.add(levelBad, "member "+f.Member+" is not in its cluster: "+f.NotJoined, "cluster members, on another member")
		return
	case f.Forming:
		l.add(levelBad, cmp.Or(notReady, "the cluster has no leader yet"), "start the other voters, then: cluster status --wait-ready")
		return
	case f.ClusterID == "":
		l.add(levelBad, cmp.Or(notReady, "no cluster is known"), NoClusterHint)
		return
	case f.Leader == "":
		l.addUnavailableKeys(f) // first, because it matters more to users than its cause
		l.add(levelBad, "member "+f.Member+" reaches no leader, so members cannot change: "+f.noLeader, "cluster members")
	}
	if notReady != "" {
		l.add(levelWarning, notReady, "cluster health")
	}
	if f.awaitsVote {
		l.add(levelNotice, "member "+f.Member+" is on the ring and does not vote yet", "")
	}
}

// addUnavailableKeys adds that keys lack a majority of their replicas, as far as the asked member can tell.
// It is for a cluster without a leader, in which nobody marks members as down.
func (l *problemList) addUnavailableKeys(f facts) {
	missing := slices.Concat(f.Down, f.needed(func(m admin.MemberStatus) bool { return !m.Reachable }))
	slices.Sort(missing)
	isMissing := func(id string) bool { return slices.Contains(missing, id) }
	var available, unavailable int // replica sets
	for _, n := range f.placement.ReplicaCounts() {
		for set := range f.placement.ReplicaSets(n) {
			if membership.HasMajority(set, isMissing) {
				available++
			} else {
				unavailable++
			}
		}
	}
	if unavailable == 0 {
		return
	}
	which := "no key is available"
	if available > 0 {
		which = "some keys are unavailable"
	}
	l.add(levelBad, fmt.Sprintf("%s at member %s: %s unreachable, and a key needs a majority of its replicas",
		which, f.Member, subjectOf(missing)), startAgain(missing)+"; or, if running or lost, see why there is no leader")
}

// addMembers adds the members that are down, or are up and do not work.
func (l *problemList) addMembers(f facts) {
	if len(f.StoreMissing) > 0 {
		l.add(levelBad, "the store is missing on "+plural.List(f.StoreMissing, ", ")+", so some keys wait", f.storeMissingHint())
	}
	if f.HeldBack.Check != "" {
		l.add(levelBad, f.HeldBack.String(), f.heldBackHint())
	}
	lost := f.lost()
	if len(lost) > 0 {
		l.add(levelBad, subjectOf(lost)+" declared lost but still on the ring, so some keys may wait",
			"cluster change apply --remove "+strings.Join(lost, ","))
	}
	if down := without(f.Down, slices.Concat(lost, f.StoreMissing)); len(down) > 0 {
		next := startAgain(down)
		switch {
		case IsAnyNeededForQuorum(f.placement, down): // their removal would be refused
			next += "; " + f.declareLostHint()
		case f.Leader == "": // members cannot change
		case len(without(down, f.HeldBack.Remove)) == len(down): // else an operator's removal would fail the same check
			next += ", or: " + f.removalCommand(down)
		}
		l.add(levelBad, subjectOf(down)+" down", next)
	}
	if len(f.Keepers) > 0 {
		l.add(levelBad, subjectOf(f.Keepers)+" removed and down, with the only copies of some keys",
			startAgain(f.Keepers)+", or if the data is gone permanently: "+DeclareLostCommand(f.Keepers...))
	}
	const checkNetwork = "check the network, the name lookups and the logs of these members; see: cluster members"
	if ids := f.needed(func(m admin.MemberStatus) bool { return !m.Reachable }); len(ids) > 0 {
		text := "member " + ids[0] + " does not answer member " + f.Member + ", but is not marked as down"
		if len(ids) > 1 {
			text = "members " + plural.List(ids, ", ") + " do not answer member " + f.Member + ", but are not marked as down"
		}
		l.add(levelBad, text, startAgain(ids)+"; or, if running, "+checkNetwork)
	}
	if links := f.brokenLinks(); len(links) > 0 {
		l.add(levelBad, "members are up, but cannot exchange data: "+plural.List(links, "; "), checkNetwork)
	}
	if ids := f.needed(func(m admin.MemberStatus) bool { return m.Store.Full }); len(ids) > 0 {
		l.add(levelBad, "the disk is full on "+plural.List(ids, ", ")+", so new data has fewer copies, or is refused without a majority",
			"enlarge the disk, delete keys or add a member; see docs/operate/trouble/disk.md#a-disk-is-full")
	}
	for _, m := range f.activity.Members {
		if m.Problem != "" && m.ID != f.Member { // the asked member's own is a readiness check
			l.add(levelBad, "member "+m.ID+" cannot serve: "+m.Problem, "cluster health, on that member")
		}
		if m.ClockOffset.Abs() > admin.MaxClockOffset {
			text := fmt.Sprintf("the clock of member %s differs from the others by %s", m.ID, m.ClockOffset.Round(time.Second))
			if slices.Contains(m.Yielding, m.ID) {
				text += ", so other members own its keys"
			}
			l.add(levelWarning, text, "correct the clock of that machine; see docs/concepts/time.md")
		}
		if record, _ := f.placement.Member(m.ID); record.NonVoter && m.Role == "voter" {
			l.add(levelNotice, "member "+m.ID+` sets "non_voter", but keeps its vote until another member can take it`,
				`add a member without "non_voter"`)
		}
		if bytes := m.Store.ArchiveBytes; bytes > 0 {
			l.add(levelNotice, fmt.Sprintf("member %s keeps %d MB of copies from before its removal, "+
				"until each key has a quorum without them", m.ID, (bytes+1e6-1)/1e6), "")
		}
	}
	if ids := without(f.Refilling, f.Down); len(ids) > 0 {
		l.add(levelWarning, subjectOf(ids)+" refilling from the other members",
			"wait, and stop no other member; see: cluster members --detailed")
	}
}

// addCalls adds the reasons why calls fail or wait.
func (l *problemList) addCalls(f facts) {
	if f.placement.Delivery.Paused {
		l.add(levelBad, "delivery is paused, so durable messages, workflows and calls with an idempotency key wait",
			"unless a restore is running or unfinished: cluster messages resume")
	}
	for _, r := range f.placement.Delivery.Restores {
		keys := r.String()
		if r.Key != "" {
			keys = fmt.Sprintf("%s %q", r.Types[0], r.Key)
		}
		l.add(levelBad, fmt.Sprintf("a restore has paused delivery for %s since %s, so durable messages and calls "+
			"with an idempotency key wait there", keys, time.UnixMilli(r.Began).UTC().Format(time.RFC3339)),
			"if the restore was interrupted, run it again; to give it up: cluster messages resume")
	}
	if i := slices.IndexFunc(f.activity.Members, func(m admin.MemberStatus) bool { return m.Overload != "" }); i >= 0 {
		m := f.activity.Members[i]
		l.add(levelBad, "calls at member "+m.ID+" are refused for overload: "+m.Overload,
			"lower the load, raise the limit, or add members; see docs/reference/limits.md#overload")
	}
	if len(f.activity.Blocked) > 0 {
		k := f.activity.Blocked[0]
		l.add(levelBad, fmt.Sprintf("calls fail, for example those to %s %q: %s", k.Type, k.Key, k.Why),
			fmt.Sprintf("cluster actors show %s %q", k.Type, k.Key))
		return
	}
	// These are only notices, because the cause may have ended, or be a slow handler or a short deadline.
	if n := len(f.activity.Late); n > 0 {
		l.add(levelNotice, plural.Of(n, "key keeps its callers waiting", "keys keep their callers waiting"), "cluster actors show TYPE KEY")
	}
	if n := f.recentFailures(); n > 0 {
		l.add(levelNotice, plural.Of(n, "call", "calls")+" failed in the last minute", "look for chainmail_requests_total in /metrics")
	}
}

// addRing adds how the ring differs from what it should be.
func (l *problemList) addRing(f facts) {
	if f.MissingMembers > 0 {
		l.add(levelWarning, fmt.Sprintf("the ring has %s, %d too few for all copies of its keys",
			plural.Of(len(f.Ring), "member", "members"), f.MissingMembers), f.missingMembersHint())
	}
	if f.Running != nil && f.Running.Paused {
		l.add(levelNotice, "the change of members is paused", "cluster change resume")
	} else if f.Running != nil {
		l.add(levelNotice, describeChange(*f.Running), "")
	}
	if ids := f.departing(); len(ids) > 0 {
		l.add(levelNotice, subjectOf(ids)+" leaving, and still needed", NeededText(ids)+" yet; see: cluster change watch")
	}
	if f.placement.RemovalsSuspended {
		l.add(levelNotice, "automatic removals are suspended", "after the maintenance: cluster removals resume")
	}
	if len(f.Cordoned) > 0 {
		l.add(levelNotice, subjectOf(f.Cordoned)+" cordoned", "after the maintenance: cluster uncordon "+f.Cordoned[0])
	}
	if len(f.Standbys) > 0 {
		l.add(levelNotice, subjectOf(f.Standbys)+" down, and not on the ring", "cluster members")
	}
	if len(f.Away) > 0 {
		l.add(levelNotice, subjectOf(f.Away)+" away until restart",
			startAgain(f.Away)+", or: cluster change apply --remove "+strings.Join(f.Away, ","))
	}
}

// addPrograms adds the rollouts, and the stored data that does not fit the members' programs.
func (l *problemList) addPrograms(f facts) {
	for _, r := range f.placement.Rollouts() {
		l.add(levelNotice, r.String(), "")
	}
	if ids := f.needed(func(m admin.MemberStatus) bool { return m.Phase == membership.Starting && m.Code != 0 }); len(ids) > 0 {
		l.add(levelNotice, subjectOf(ids)+" starting, and trying the program on the stored states", "")
	}
	for _, s := range f.placement.Builds {
		if s.IsRebuilding {
			l.add(levelNotice, fmt.Sprintf("index %q of type %q is unavailable during its rebuild: %s", s.Build.Index, s.Build.Type,
				f.whyRebuilding(s)), "cluster index status")
		}
	}
	for _, typ := range slices.Sorted(maps.Keys(f.placement.Replicas)) {
		with := f.placement.Knowing(typ, "")
		missingOn := f.needed(func(m admin.MemberStatus) bool { return !slices.Contains(with, m.ID) })
		// "" has the default replica count. A type that no member has is reported below.
		if typ != "" && len(with) > 0 && len(missingOn) > 0 {
			l.add(levelNotice, "type "+typ+" is missing on "+plural.List(missingOn, ", ")+
				"; its keys and runs stop if none of their replicas has it", "")
		}
	}
	var indexes, types []string
	for _, m := range f.activity.Members {
		indexes = append(indexes, m.FailedIndexes...)
		types = append(types, m.AbandonedTypes...)
	}
	for _, index := range slices.Compact(slices.Sorted(slices.Values(indexes))) {
		l.add(levelWarning, "some keys cannot be added to the index "+index+", or have a duplicate in it", "cluster index status")
	}
	for _, typ := range slices.Compact(slices.Sorted(slices.Values(types))) {
		l.add(levelNotice, "keys of type "+typ+" are stored, but no member has that type, so calls and messages to them wait or fail",
			"start the members with it, above all to end the runs of a workflow; or discard the keys as they are: "+
				"cluster actors list "+typ+", and: cluster actors delete "+typ+" KEY")
	}
}

// needed returns the IDs of the members that match, among those that should serve keys now.
func (f facts) needed(matches func(admin.MemberStatus) bool) []string {
	return idsOf(f.activity.Members, func(m admin.MemberStatus) bool {
		return !m.Down && f.placement.Places(m.ID) && matches(m)
	})
}

// whyRebuilding returns what a rebuild waits for.
func (f facts) whyRebuilding(s membership.BuildState) string {
	for _, x := range f.indexes {
		if x.Type == s.Build.Type && x.Index == s.Build.Index {
			return cmp.Or(x.Problem, "the members have finished, and the leader ends it")
		}
	}
	return cmp.Or(f.placement.WhyRebuildWaits(s), "the members index their keys")
}

// departing returns the members that are up and were asked to leave, and must not be switched off yet.
func (f facts) departing() (ids []string) {
	for _, m := range f.placement.Members {
		wasAsked := m.Cause == membership.CauseRequested || m.Cause == membership.CauseShutdown
		if wasAsked && !m.Down && f.placement.Needs(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// lost returns the members that are down and were declared lost, and that no change removes.
func (f facts) lost() (ids []string) {
	for _, id := range f.Down {
		if m, _ := f.placement.Member(id); m.GivenUp && membership.In(f.placement.Target, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// brokenLinks returns the pairs of needed members that cannot reach each other, as in "a and b".
// Both must have answered: without a leader, a dead member is not marked as down.
func (f facts) brokenLinks() (pairs []string) {
	needed := f.needed(func(m admin.MemberStatus) bool { return m.Reachable })
	for _, m := range f.activity.Members {
		for _, link := range m.BrokenLinks {
			// All members list the link, so those at its ends suffice.
			if slices.Contains(link[:], m.ID) && slices.Contains(needed, link[0]) && slices.Contains(needed, link[1]) {
				pairs = append(pairs, link[0]+" and "+link[1])
			}
		}
	}
	slices.Sort(pairs)
	return slices.Compact(pairs)
}

// recentFailures returns the number of calls that have failed in the last minute.
func (f facts) recentFailures() (n uint64) {
	for _, x := range f.activity.Load {
		if f.activity.At.Sub(x.Began) <= time.Minute {
			n += x.Failed
		}
	}
	return n
}

// Headline returns the most urgent problem, or says that there is none.
func (s Status) Headline() admin.StatusProblem {
	switch {
	case len(s.Problems) > 0:
		first := s.Problems[0]
		first.Text = strings.ToUpper(first.Text[:1]) + first.Text[1:]
		return first
	case s.Members == 1:
		return admin.StatusProblem{Level: levelGood, Text: "The only member is up"}
	}
	return admin.StatusProblem{Level: levelGood, Text: fmt.Sprintf("All %d members are up", s.Members)}
}

func without(ids, others []string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return slices.Contains(others, id) })
}

func startAgain(ids []string) string { return "start " + plural.List(ids, ", ") + " again" }

// missingMembersHint returns what to do about s.MissingMembers.
func (s Status) missingMembersHint() string {
	if s.Running != nil && len(s.Running.Add) > 0 {
		return "cluster change watch"
	}
	return "cluster change apply --add ID"
}

// removalCommand returns the command that takes members off the ring. It replaces them by standbys if
// it can, because a removal and a later join move more copies. If too few would remain for all replicas, a
// mere removal would be refused, so it asks for a new member.
func (f facts) removalCommand(ids []string) string {
	var removed, pairs, heirs []string
	for _, id := range ids {
		if fitting := without(f.standbysFor(id), heirs); len(fitting) > 0 {
			heirs = append(heirs, fitting[0])
			pairs = append(pairs, id+"="+fitting[0])
		} else {
			removed = append(removed, id)
		}
	}
	command := "cluster change apply"
	if len(pairs) > 0 {
		command += " --replace " + strings.Join(pairs, ",")
	}
	if len(removed) > 0 {
		command += " --remove " + strings.Join(removed, ",")
	}
	staying := slices.DeleteFunc(slices.Clone(f.placement.Target), func(m ring.Member) bool { return slices.Contains(ids, m.ID) })
	if len(staying)+len(heirs) < min(membership.MaxReplicas(f.placement), len(f.placement.Target)) {
		command += " --add NEW"
	}
	if f.Running != nil {
		command += " --retarget"
	}
	return command
}

// standbysFor returns the standbys that are up, and have the zone and weight of a member. It returns
// none if an operator has removed that member, or if its replacement may be joining already.
func (f facts) standbysFor(id string) (ids []string) {
	old, _ := f.placement.Member(id)
	if old.Cause == membership.CauseRequested || f.Running != nil && len(f.Running.Add) > 0 {
		return nil
	}
	for _, m := range f.placement.Members {
		isFree := m.State == membership.Standby && m.Cause == membership.NoCause // with a cause, it rejoins anyway
		if isFree && !m.Down && m.Zone == old.Zone && m.Weight == old.Weight {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// storeMissingHint returns what to do about f.StoreMissing.
func (f facts) storeMissingHint() string {
	hint := "stop the member, mount the store in place of the new, empty one (data_dir/copies), and start it again"
	if stopped := without(f.Down, f.StoreMissing); len(stopped) > 0 {
		hint += ", or start " + plural.List(stopped, ", ")
	}
	return hint + "; " + f.declareLostHint()
}

// declareLostHint names all members that may have the only copies, as a declaration must.
func (f facts) declareLostHint() string {
	lost := slices.Concat(f.StoreMissing, UnavailableReplicas(f.placement))
	return "if the data is gone permanently: " + DeclareLostCommand(lost...)
}

// heldBackHint returns what to do about f.HeldBack.
func (f facts) heldBackHint() string {
	h := f.HeldBack
	if h.Check == admin.WarnQuorums && len(f.Down) > 0 { // an operator's change would be refused too
		return startAgain(f.Down) + "; " + f.declareLostHint()
	}
	flags := ""
	if f.Running != nil {
		flags += " --retarget"
	}
	if len(h.Add) > 0 {
		flags += " --add " + strings.Join(h.Add, ",")
	}
	if len(h.Remove) > 0 {
		flags += " --remove " + strings.Join(h.Remove, ",")
	}
	if len(h.Remove) > 0 && slices.Contains(f.Down, h.Remove[0]) {
		return startAgain(h.Remove) + ", or plan a replacement: cluster change plan" + flags + " --add NEW"
	}
	return "correct that, and the leader continues; to see all checks: cluster change plan" + flags
}

// describeChange describes a running change in a short phrase.
func describeChange(ch membership.Change) string {
	add, remove := plural.List(ch.Add, ", "), plural.List(ch.Remove, ", ")
	switch {
	case add != "" && remove != "":
		return "adding " + add + ", removing " + remove
	case add != "":
		return "adding " + add
	case remove != "":
		return "removing " + remove
	case len(ch.Weights) > 0:
		return "changing weights: " + plural.List(membership.Texts(ch.Weights), ", ")
	}
	return "changing the number of copies"
}

// subjectOf formats member IDs as the start of a sentence: "member a is", or "members a and b
// are". For a long list it returns the count: "33 members are".
func subjectOf(ids []string) string {
	if n := len(ids); n > plural.MaxListed {
		return fmt.Sprintf("%d members are", n)
	} else if n > 1 {
		return "members " + strings.Join(ids[:n-1], ", ") + " and " + ids[n-1] + " are"
	}
	return "member " + ids[0] + " is"
}
