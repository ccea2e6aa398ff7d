package coordinator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/plural"
	"chainmail/ring"
)

// Plan computes from this member's placement what a change would do, without submitting it. If the
// change would be rejected, the error is a *Refusal.
func (c *Coordinator) Plan(q admin.ChangeRequest) (admin.ChangePlan, error) {
	p := c.Placement()
	q, target, steps, err := preview(p, q)
	if err != nil {
		return admin.ChangePlan{}, fmt.Errorf("plan change: %w", err)
	}
	out, err := planMoves(p, target, steps, membership.CountSteps(p, p.CountsAfter(*changeCommand(q))))
	if err != nil {
		return admin.ChangePlan{}, err
	}
	s := c.Status()
	out.Add = q.Add
	out.Remove = q.Remove
	out.Replicas = q.Replicas
	out.Raft = planVotes(p, s.Servers, target, c.cfg.MaxVoters)
	out.Checks = planChecks(p, s, q, target)
	return out, nil
}

// PassesChecks reports whether Plan would return a plan that is OK. It takes much less time than
// Plan, because it does not compute the ranges that move.
func (c *Coordinator) PassesChecks(q admin.ChangeRequest) bool {
	checks, err := c.checks(c.Placement(), q)
	return err == nil && admin.ChangePlan{Checks: checks}.OK()
}

// checks returns the checks of the plan for q.
func (c *local) checks(p *membership.Placement, q admin.ChangeRequest) ([]admin.PlanCheck, error) {
	q, target, _, err := preview(p, q)
	if err != nil {
		return nil, err
	}
	return planChecks(p, c.Status(), q, target), nil
}

// checkMembers returns a *Refusal if q names a set of members whose plan is not OK. Scripts submit
// such sets without reading a plan, and one mistake in a list may remove most members.
func (c *Coordinator) checkMembers(ctx context.Context, q admin.ChangeRequest) error {
	if q.Members == nil {
		return nil
	}
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return err
	}
	if _, r := membership.Apply(*p, membership.Command{Change: changeCommand(q)}); r.Code != membership.CodeOK {
		return refusal(r) // nil for a repetition
	}
	checks, err := c.checks(p, q)
	for _, x := range checks {
		if !x.OK && !x.Warning {
			return refusal(membership.Result{Code: membership.CodeInvalid, Version: p.Version, Text: x.Why})
		}
	}
	return err
}

// preview returns q with the members to add and remove that q.Members stands for, and the target
// and the steps of the change. The error is a *Refusal.
func preview(p *membership.Placement,
	q admin.ChangeRequest) (_ admin.ChangeRequest, target []ring.Member, steps []ring.Step, _ error) {
	cmd, r := membership.Resolve(p, *changeCommand(q))
	if r.Code == membership.CodeOK {
		q.Add = cmd.Add
		q.Remove = cmd.Remove
		q.Replicas = cmd.Replicas
		cmd.DropPinned = true // planChecks reports pinned keys instead
		target, steps, r = membership.Preview(p, cmd)
	}
	r.Version = p.Version
	return q, target, steps, refusal(r)
}

// planMoves computes which ranges move between which members in each step of a planned change:
// first the ring steps to the target, then the changes of replica counts.
func planMoves(p *membership.Placement, target []ring.Member, steps []ring.Step,
	shifts []membership.Shift) (admin.ChangePlan, error) {
	out := admin.ChangePlan{Version: p.Version, Steps: []admin.PlannedStep{}}
	for _, m := range target {
		out.Target = append(out.Target, m.ID)
	}
	chain, err := planChain(p, steps, shifts)
	if err != nil {
		return out, err
	}
	first := chain[0].ring
	last := chain[len(chain)-1].ring
	model, err := newTransferModel(p, chain)
	if err != nil {
		return out, err
	}
	for i := 1; i < len(chain); i++ {
		out.Steps = append(out.Steps, planStep(chain[i-1], chain[i], model.moves(i, chain[i].typ)))
	}
	for _, m := range p.Members {
		if first.Has(m.ID) || last.Has(m.ID) { // a standby sends and receives nothing
			out.Transfers = append(out.Transfers, admin.PlannedTransfer{Member: m.ID})
		}
	}
	out.BalanceBefore = first.Owned()
	out.BalanceAfter = last.Owned()
	return out, nil
}

// plannedLayout is the ring and the replica counts after a step of a planned change.
type plannedLayout struct {
	step   string // see admin.PlannedStep
	typ    string // the actor type whose replica count the step changes, or "" for the default
	ring   *ring.Ring
	counts map[string]int
}

// copies returns how many members hold each key of an actor type. It returns 0 for pinned keys,
// because they do not move.
func (l plannedLayout) copies(typ string) int {
	n := membership.CountOf(l.counts, typ)
	if n == membership.Pinned {
		return 0
	}
	return min(n, len(l.ring.Members()))
}

// planChain returns the layout before a change, followed by the layout after each of its steps.
func planChain(p *membership.Placement, steps []ring.Step, shifts []membership.Shift) ([]plannedLayout, error) {
	now, err := ring.New(p.Ring, p.Base)
	if err != nil {
		return nil, err
	}
	counts := p.Replicas
	chain := []plannedLayout{{ring: now, counts: counts}}
	joint := p.JointSteps(steps)
	for len(steps) > 0 {
		now, err = ring.New(p.Ring, steps[joint-1].Next)
		if err != nil {
			return nil, err
		}
		name := strings.Trim(fmt.Sprint(steps[:joint]), "[]")
		chain = append(chain, plannedLayout{step: name, ring: now, counts: counts})
		steps = steps[joint:]
		joint = 1 // only members that are down leave together, and they come first
	}
	for _, s := range shifts {
		counts = maps.Clone(counts)
		counts[s.Count.Type] = s.Count.Replicas
		chain = append(chain, plannedLayout{step: s.String(), typ: s.Count.Type, ring: now, counts: counts})
	}
	return chain, nil
}

// planStep describes the step from base to next. Its Ranges refer to the actor type next.typ.
func planStep(base, next plannedLayout, moves []admin.PlannedMoves) admin.PlannedStep {
	ranges := ring.Moves(ring.Layout{Ring: base.ring}, membership.CountOf(base.counts, next.typ),
		ring.Layout{Ring: next.ring}, membership.CountOf(next.counts, next.typ))
	out := admin.PlannedStep{Step: next.step, Ranges: len(ranges), Moves: moves, DroppedByType: map[string]float64{}}
	for typ := range next.counts {
		out.DroppedByType[typ] = float64(max(base.copies(typ)-next.copies(typ), 0))
	}
	return out
}

// planVotes describes in words the changes to Raft's configuration that a change would cause.
func planVotes(p *membership.Placement, servers []Server, target []ring.Member, maximum int) []string {
	var out []string
	voters := 0
	eligible := 0
	for _, s := range servers {
		m, ok := p.Member(s.ID)
		switch isRemoved := membership.In(p.Target, s.ID) && !membership.In(target, s.ID); {
		case s.Voter && isRemoved && s.Leader:
			out = append(out, "transfer leadership from "+s.ID, "demote voter "+s.ID, "remove "+s.ID)
		case s.Voter && isRemoved:
			out = append(out, "demote voter "+s.ID, "remove "+s.ID)
		case isRemoved:
			out = append(out, "remove "+s.ID)
		case s.Voter:
			voters++
		case ok && !m.NonVoter && !m.Down && membership.In(target, s.ID):
			eligible++
		}
	}
	if n := wantedVotes(voters, eligible, maximum) - voters; n > 0 {
		out = append(out, "promote "+plural.Of(n, "member", "members")+", from the zones with the fewest voters")
	}
	return out
}

// Names of the checks that automatic changes treat specially.
const (
	checkTypes    = "types"
	checkReplicas = "replicas"
)

// checklist collects the checks of a plan.
type checklist []admin.PlanCheck

// require adds a check that must pass. The text explains a failure.
func (l *checklist) require(name string, ok bool, format string, args ...any) {
	x := admin.PlanCheck{Name: name, OK: ok}
	if !ok {
		x.Why = fmt.Sprintf(format, args...)
	}
	*l = append(*l, x)
}

// warn adds a failed check that an operator may accept.
func (l *checklist) warn(name, format string, args ...any) {
	*l = append(*l, admin.PlanCheck{Name: name, Warning: true, Why: fmt.Sprintf(format, args...)})
}

// planChecks checks that a change can finish, and warns of what it would cost.
func planChecks(p *membership.Placement, s Status, q admin.ChangeRequest, target []ring.Member) []admin.PlanCheck {
	out := checklist{}
	if q.Members != nil && changeCommand(q).IsEmpty() { // a repetition, which changes nothing
		return out
	}
	running := ""
	if p.Running != nil {
		running = p.Running.ID
	}
	out.require("no-other-change", running == "" || q.Retarget,
		"change %s is running; wait for it, abort it, or retarget it", running)
	out.require("leader", s.LeaderID != "", "no leader is known")
	voters, healthy := voterCounts(p, s.Servers)
	out.require("voters", healthy > voters/2,
		"%d of %d voters are up; the log needs a majority to take the change's steps", healthy, voters)
	for _, id := range q.Add {
		m, ok := p.Member(id)
		out.require("registered "+id, ok && m.Incarnation != 0, "member %s has not registered; start it first", id)
		out.require("up "+id, !m.Down, "member %s is down; it could not fill its ranges", id)
	}
	out = append(out, quorumChecks(p, q, target)...)
	for _, x := range p.MissingTypes(membership.ChangeCommand{Add: q.Add, Remove: q.Remove}) {
		out.warn(checkTypes, "%s", x)
	}
	for _, x := range p.Pins {
		if slices.Contains(q.Remove, x.Member) {
			why := fmt.Sprintf("%s of type %s would be lost with %s",
				plural.Of(x.Keys, "pinned key", "pinned keys"), x.Type, x.Member)
			out = append(out, admin.PlanCheck{Name: "pinned", Warning: q.DropPinned, Why: why})
		}
	}
	counts := map[string]int{"": 0} // before the cluster is formed there are no counts
	maps.Copy(counts, p.Replicas)
	for _, c := range q.Replicas {
		counts[c.Type] = c.Replicas
	}
	maximum := slices.Max(slices.Collect(maps.Values(counts)))
	if len(target) < maximum {
		out.warn(checkReplicas, "%s cannot hold %s of each key",
			plural.Of(len(target), "member", "members"), plural.Of(maximum, "replica", "replicas"))
	} else {
		out = append(out, admin.PlanCheck{Name: checkReplicas, OK: true})
	}
	return out
}

// quorumChecks checks that a change would not wait for members that are down or refilling. A range
// is filled only from a read quorum of its replicas.
func quorumChecks(p *membership.Placement, q admin.ChangeRequest, target []ring.Member) (out checklist) {
	var unavailable []string
	for _, m := range p.Members {
		isGivenUp := m.GivenUp && slices.Contains(q.Remove, m.ID) // no step waits for its copies
		if membership.In(p.Base, m.ID) && (m.Down || m.Refilling) && !isGivenUp {
			unavailable = append(unavailable, m.ID)
		}
	}
	isUnavailable := func(id string) bool { return slices.Contains(unavailable, id) }
	keepsQuorum := func(n int) bool { return len(unavailable) == 0 || p.HasReadQuorums(n, isUnavailable) }
	const noQuorum = "keys with %d replicas would wait, because too many of these are down or refilling: %s"
	defaultHasQuorum := keepsQuorum(p.Replicas[""])
	out.require("quorums", defaultHasQuorum, noQuorum, p.Replicas[""], strings.Join(unavailable, ", "))
	for _, typ := range sortedKeys(p.Replicas) {
		// Keys with one replica stay with their member, so no step waits for them. If the check
		// above has failed, a warning would only repeat it.
		if n := p.Replicas[typ]; n > 1 && defaultHasQuorum && !keepsQuorum(n) {
			out.warn("quorums of "+typ, noQuorum, n, strings.Join(unavailable, ", "))
		}
	}
	for _, id := range unavailable {
		mayGainRanges := len(q.Remove) > 0 && membership.In(target, id)
		if m, _ := p.Member(id); m.Down && !m.GivenUp && mayGainRanges {
			out.warn("up "+id, "member %s is down, and the change waits for it if it gains ranges; "+
				"start it, or remove it too", id)
		}
	}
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
