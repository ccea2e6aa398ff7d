package coordinator

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
	"chainmail/ring"
)

// ChangePlan shows what a change would do. It is a dry run, valid for one version of the placement.
type ChangePlan struct {
	Version       uint64             `json:"version"`
	Add           []string           `json:"add,omitempty"`
	Remove        []string           `json:"remove,omitempty"`
	Replicas      []membership.Count `json:"replicas,omitempty"`
	Target        []string           `json:"target"`
	Steps         []PlannedStep      `json:"steps"`
	BalanceBefore map[string]float64 `json:"balance_before"` // fraction of all tokens, by owner
	BalanceAfter  map[string]float64 `json:"balance_after"`
	Raft          []string           `json:"raft,omitempty"` // changes to Raft's servers, in words
	Checks        []PlanCheck        `json:"checks"`
	Estimate      *PlanEstimate      `json:"estimate,omitempty"` // nil until SetTotals is called
}

// PlanEstimate estimates how much data a change moves. The placement has no key counts or sizes,
// so the members report what they hold now. Keys are assumed to be spread evenly over the token
// space.
type PlanEstimate struct {
	Types []TypeTotal `json:"types"`
	Keys  int         `json:"keys"`  // number of copies that move in all steps
	Bytes int64       `json:"bytes"` // size of their states
	// Dropped is the number of copies that a member deletes without a transfer, because no other
	// member needs them.
	Dropped int `json:"dropped"`
	// Silent lists the members that did not report what they hold. Their part is extrapolated from
	// the others.
	Silent []string `json:"silent,omitempty"`
}

// TypeTotal is roughly how many keys and bytes one actor type has. Each key is counted once.
type TypeTotal struct {
	Type     string `json:"type"`
	Replicas int    `json:"replicas"`
	Keys     int    `json:"keys"`
	Bytes    int64  `json:"bytes"`
}

// PlannedStep is one step of the chain.
type PlannedStep struct {
	Step   string         `json:"step"` // +id: a member joins; -id: it leaves; TYPE=N: a new replica count
	Ranges int            `json:"ranges"`
	Moves  []PlannedMoves `json:"moves"`

	// fractions has the fraction of the token space that each pair of members moves, by type. The
	// entry "" applies to all types that have none.
	fractions map[string]map[pair]float64
}

type pair struct{ from, to string }

// PlannedMoves is what one member gains from another in a step.
type PlannedMoves struct {
	From string `json:"from"` // "" if no member leaves the replica sets, because there were fewer members than replicas
	To   string `json:"to"`   // "" if no member takes the keys
	// Fraction is the fraction of the token space that moves. It applies to types with the default
	// replica count, or to the type whose count changes in this step.
	Fraction float64 `json:"fraction"`
	Keys     int     `json:"keys"` // estimates, see PlanEstimate
	Bytes    int64   `json:"bytes"`
}

// PlanCheck is the result of checking one condition before a change. A warning does not stop the
// change.
type PlanCheck struct {
	Name    string `json:"name"`
	OK      bool   `json:"ok"`
	Warning bool   `json:"warning,omitempty"`
	Why     string `json:"why,omitempty"`
}

// OK reports whether no check forbids the change.
func (p ChangePlan) OK() bool {
	return !slices.ContainsFunc(p.Checks, func(c PlanCheck) bool { return !c.OK && !c.Warning })
}

// Plan computes from this member's placement what a change would do, without submitting it. If the
// change would be rejected, the error is a *Refusal.
func (c *Coordinator) Plan(q ChangeRequest) (ChangePlan, error) {
	p := c.Placement()
	cmd := q.command()
	cmd.DropPinned = true // planChecks reports pinned keys instead
	target, steps, r := membership.Preview(p, *cmd)
	r.Version = p.Version
	if err := refusal(r); err != nil {
		return ChangePlan{}, fmt.Errorf("plan change: %w", err)
	}
	out := ChangePlan{Version: p.Version, Add: q.Add, Remove: q.Remove, Replicas: q.Replicas, Steps: []PlannedStep{}}
	for _, m := range target {
		out.Target = append(out.Target, m.ID)
	}
	now, err := ring.New(p.Ring, p.Base)
	if err != nil {
		return ChangePlan{}, err
	}
	out.BalanceBefore = now.Owned()
	for _, s := range steps {
		next, err := ring.New(p.Ring, s.Next)
		if err != nil {
			return ChangePlan{}, err
		}
		out.Steps = append(out.Steps, planStep(s.String(), "", now, next, p.Replicas, p.Replicas))
		now = next
	}
	counts := p.Replicas
	for _, s := range membership.CountSteps(p, p.CountsAfter(*cmd)) {
		then := maps.Clone(counts)
		then[s.Count.Type] = s.Count.Replicas
		out.Steps = append(out.Steps, planStep(s.String(), s.Count.Type, now, now, counts, then))
		counts = then
	}
	out.BalanceAfter = now.Owned()
	s := c.Status()
	out.Raft = planVotes(p, s.Servers, target, c.cfg.MaxVoters)
	out.Checks = planChecks(p, s, q, target)
	return out, nil
}

// planStep computes what moves from the ring base with the counts replicas to the ring next with
// the counts then. Ranges and Fraction in the result refer to the type typ.
func planStep(name, typ string, base, next *ring.Ring, replicas, then map[string]int) PlannedStep {
	out := PlannedStep{Step: name, Moves: []PlannedMoves{}, fractions: map[string]map[pair]float64{}}
	pairs := map[pair]bool{}
	same := map[[2]int]map[pair]float64{} // types with the same counts have the same moves
	for t := range then {
		n := [2]int{membership.CountOf(replicas, t), membership.CountOf(then, t)}
		if n[0] == membership.Pinned { // pinned keys do not move
			continue
		}
		if same[n] == nil {
			same[n] = map[pair]float64{}
			for _, m := range ring.Moves(ring.Layout{Ring: base}, n[0], ring.Layout{Ring: next}, n[1]) {
				k := pair{m.Loses, m.Gains}
				same[n][k] += m.Range.Size()
				pairs[k] = true
				if n == [2]int{membership.CountOf(replicas, typ), membership.CountOf(then, typ)} {
					out.Ranges++
				}
			}
		}
		out.fractions[t] = same[n]
	}
	for _, k := range slices.SortedFunc(maps.Keys(pairs), func(a, b pair) int {
		return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to))
	}) {
		out.Moves = append(out.Moves, PlannedMoves{From: k.from, To: k.to, Fraction: out.fractions[typ][k]})
	}
	return out
}

// SetTotals fills in the estimated numbers of keys and bytes that the steps move.
func (p *ChangePlan) SetTotals(types []TypeTotal, silent []string) {
	p.Estimate = &PlanEstimate{Types: types, Silent: silent}
	for _, s := range p.Steps {
		for i := range s.Moves {
			m := &s.Moves[i]
			keys, bytes := 0.0, 0.0
			for _, t := range types {
				fraction := s.fractions[""][pair{m.From, m.To}]
				if own, listed := s.fractions[t.Type]; listed {
					fraction = own[pair{m.From, m.To}]
				}
				keys += fraction * float64(t.Keys)
				bytes += fraction * float64(t.Bytes)
			}
			m.Keys, m.Bytes = int(math.Round(keys)), int64(math.Round(bytes))
			if m.To == "" {
				p.Estimate.Dropped += m.Keys
				continue
			}
			p.Estimate.Keys += m.Keys
			p.Estimate.Bytes += m.Bytes
		}
	}
}

// planVotes describes in words the changes to Raft's configuration that a change would cause.
func planVotes(p *membership.Placement, servers []Server, target []ring.Member, maximum int) []string {
	var out []string
	var could []string
	voters := 0
	for _, s := range servers {
		m, ok := p.Member(s.ID)
		switch gone := membership.In(p.Target, s.ID) && !membership.In(target, s.ID); {
		case s.Voter && gone && s.Leader:
			out = append(out, "transfer leadership from "+s.ID, "demote voter "+s.ID, "remove "+s.ID)
		case s.Voter && gone:
			out = append(out, "demote voter "+s.ID, "remove "+s.ID)
		case gone:
			out = append(out, "remove "+s.ID)
		case s.Voter:
			voters++
		case ok && !m.NonVoter && !m.Down && membership.In(target, s.ID):
			could = append(could, s.ID)
		}
	}
	for _, id := range could[:max(0, wantedVotes(voters, len(could), maximum)-voters)] {
		out = append(out, "promote "+id+" once it has caught up")
	}
	return out
}

func planChecks(p *membership.Placement, s Status, q ChangeRequest, target []ring.Member) []PlanCheck {
	var out []PlanCheck
	check := func(name string, ok bool, format string, args ...any) {
		x := PlanCheck{Name: name, OK: ok}
		if !ok {
			x.Why = fmt.Sprintf(format, args...)
		}
		out = append(out, x)
	}
	warn := func(name string, ok bool, format string, args ...any) {
		check(name, ok, format, args...)
		out[len(out)-1].Warning = !ok
	}
	running := ""
	if p.Running != nil {
		running = p.Running.ID
	}
	check("no-other-change", running == "" || q.Retarget, "change %s is running; wait for it, abort it, or retarget it", running)
	check("leader", s.LeaderID != "", "no leader is known")
	voters, healthy := voterCounts(p, s.Servers)
	check("voters", healthy > voters/2, "%d of %d voters are up; the log needs a majority to take the change's steps", healthy, voters)
	for _, id := range q.Remove { // Preview has already refused unknown members
		_, ok := p.Member(id)
		check("known "+id, ok, "no member %s", id)
	}
	for _, id := range q.Add {
		m, ok := p.Member(id)
		check("registered "+id, ok && m.Incarnation != 0, "member %s has not registered; start it first", id)
		check("up "+id, !m.Down, "member %s is down; it could not fill its ranges", id)
	}
	down, refilling := 0, 0
	for _, m := range p.Members {
		switch {
		case !membership.In(p.Base, m.ID) || m.GivenUp && slices.Contains(q.Remove, m.ID): // no step waits for its copies
		case m.Down:
			down++
		case m.Refilling:
			refilling++
		}
	}
	quorum := p.Replicas[""]/2 + 1
	unavailable := fmt.Sprintf("%s down and %s refilling",
		plural.Of(down, "member of the ring is", "members of the ring are"), plural.Of(refilling, "is", "are"))
	check("quorums", down+refilling < quorum, "%s; keys with %s on them would wait", unavailable, plural.Of(quorum, "replica", "replicas"))
	for _, typ := range sortedKeys(p.Replicas) {
		if n := p.Replicas[typ]; n > 1 && down+refilling > n/2 && down+refilling < quorum {
			warn("quorums of "+typ, false, "%s; keys of type %s have %d replicas, so some would wait", unavailable, typ, n)
		}
	}
	for _, x := range p.MissingTypes(membership.ChangeCommand{Add: q.Add, Remove: q.Remove}) {
		warn("types", false, "%s", x)
	}
	for _, x := range p.Pins {
		if slices.Contains(q.Remove, x.Member) {
			why := fmt.Sprintf("%s of type %s would be lost with %s", plural.Of(x.Keys, "pinned key", "pinned keys"), x.Type, x.Member)
			out = append(out, PlanCheck{Name: "pinned", Warning: q.DropPinned, Why: why})
		}
	}
	counts := map[string]int{"": 0} // before the cluster is formed there are no counts
	maps.Copy(counts, p.Replicas)
	for _, c := range q.Replicas {
		counts[c.Type] = c.Replicas
	}
	maximum := slices.Max(slices.Collect(maps.Values(counts)))
	warn("replicas", len(target) >= maximum, "%s cannot hold %s of each key",
		plural.Of(len(target), "member", "members"), plural.Of(maximum, "replica", "replicas"))
	return out
}

// voterCounts returns how many servers have a vote, and how many of them are up according to the
// placement.
func voterCounts(p *membership.Placement, servers []Server) (voters, healthy int) {
	for _, s := range servers {
		if !s.Voter {
			continue
		}
		voters++
		if m, ok := p.Member(s.ID); ok && !m.Down {
			healthy++
		}
	}
	return voters, healthy
}
