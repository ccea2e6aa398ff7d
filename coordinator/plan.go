package coordinator

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/balance"
	"chainmail/internal/plural"
	"chainmail/ring"
)

// Plan returns what a change would do, without submitting it. Like Submit, it waits for members
// that the change adds and that have not registered yet. If the change would be rejected whatever
// it accepts, the error is a *Refusal.
func (c *Coordinator) Plan(ctx context.Context, q admin.ChangeRequest) (plan admin.ChangePlan, err error) {
	err = c.retryUntilReady(ctx, func() (*membership.Placement, error) {
		p, err := c.placementToPlan(ctx)
		if err != nil {
			return nil, err
		}
		plan, err = c.plan(ctx, p, *changeCommand(q))
		return p, err
	})
	if err != nil {
		return admin.ChangePlan{}, fmt.Errorf("plan change: %w", err)
	}
	return plan, nil
}

// placementToPlan returns this member's placement, which may lag if there is no leader. But it
// waits for the leader's if its own is from before its start. A restarted member replays its Raft
// log from the last snapshot, and would refuse changes for the reasons of a ring that is long gone.
func (c *Coordinator) placementToPlan(ctx context.Context) (*membership.Placement, error) {
	c.CatchUp(ctx) // the operator's last command may have made this change possible
	p, self := c.Placement(), c.self.Load()
	m, isListed := p.Member(self.ID)
	listsThisStart := isListed && m.Incarnation == self.Incarnation && m.Start == self.Start
	hasCluster := c.Joined() || c.ClusterID() != ""
	if listsThisStart || !hasCluster {
		return p, nil
	}
	return c.LeaderPlacement(ctx)
}

func (c *local) plan(ctx context.Context, p *membership.Placement, cmd membership.ChangeCommand) (admin.ChangePlan, error) {
	x, err := preview(p, cmd)
	if err != nil {
		return admin.ChangePlan{}, err
	}
	s := c.Status()
	x.cmd.Observed = c.observe(ctx, p, &x.plan)
	x.plan.Raft = planVotes(p, s.Servers, x.target, c.cfg.MaxVoters)
	x.plan.Checks = append(planChecks(p, s, x.cmd, x.target), x.plan.Checks...)
	return x.plan, nil
}

// previewed is what follows from a change and a placement alone.
type previewed struct {
	cmd    membership.ChangeCommand // resolved
	target []ring.Member
	plan   admin.ChangePlan // without estimates, votes and checks
}

// preview computes what a change would move. If the change is invalid, the error is a *Refusal.
func preview(p *membership.Placement, cmd membership.ChangeCommand) (previewed, error) {
	var target []ring.Member
	var steps []ring.Step
	cmd, r := membership.Resolve(p, cmd)
	if r.Code == membership.CodeOK {
		target, steps, r = membership.Preview(p, cmd)
	}
	if r.Code == membership.CodeInvalid && len(p.Base) == 0 && len(p.Founders) > 0 {
		// The change is meant for the ring that the founders are about to form.
		r = membership.Result{Code: membership.CodeNotReady,
			Text: "the cluster has no ring yet; start all of its first members: " + plural.List(p.Founders, ", ")}
	}
	if r.Code != membership.CodeOK {
		r.Version = p.Version
		return previewed{}, refusal(r)
	}
	plan, err := planMoves(p, target, steps, membership.CountSteps(p, p.CountsAfter(cmd)))
	plan.Add = cmd.Add
	plan.Remove = cmd.Remove
	plan.Replicas = cmd.Replicas
	plan.Weights = cmd.Weights
	return previewed{cmd, target, plan}, err
}

// planMoves computes which ranges move between which members in each step of a planned change:
// first the ring steps to the target, then the changes of replica counts.
func planMoves(p *membership.Placement, target []ring.Member, steps []ring.Step,
	shifts []membership.Shift) (admin.ChangePlan, error) {
	out := admin.ChangePlan{Version: p.Version, Steps: []admin.PlannedStep{}, Inherits: membership.Inheritances(steps)}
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
	out.SharesBefore = balance.Shares(first, chain[0].copies(""))
	out.SharesAfter = balance.Shares(last, chain[len(chain)-1].copies(""))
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
	before := *p // the placement before each step
	for len(steps) > 0 {
		before.Base = steps[0].Base
		joint := before.JointSteps(steps)
		now, err = ring.New(p.Ring, steps[joint-1].Next)
		if err != nil {
			return nil, err
		}
		name := strings.Trim(fmt.Sprint(steps[:joint]), "[]")
		chain = append(chain, plannedLayout{step: name, ring: now, counts: counts})
		steps = steps[joint:]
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

// planChecks returns membership.Checks, with what else a plan should tell: the other reasons why the
// change could not begin now, the methods that joining members lack, and why it misses a swap.
func planChecks(p *membership.Placement, s Status, cmd membership.ChangeCommand, target []ring.Member) []admin.PlanCheck {
	checks := membership.Checks(p, cmd, target)
	if checks == nil {
		return []admin.PlanCheck{}
	}
	var out []admin.PlanCheck
	if p.Running != nil && !cmd.Retarget {
		out = append(out, admin.PlanCheck{Name: "no-other-change",
			Why: "change " + p.Running.ID + " is running; wait for it, abort it, or retarget it"})
	}
	if s.LeaderID == "" {
		out = append(out, admin.PlanCheck{Name: "leader", Why: "no leader is known"})
	}
	out = append(out, checks...)
	for _, x := range p.MissingTypes(cmd) {
		if x.Method != "" {
			out = append(out, admin.PlanCheck{Name: "methods", OK: true, Why: x.String()})
		}
	}
	if why := p.WhyNoSwap(target); why != "" {
		out = append(out, admin.PlanCheck{Name: "swap", OK: true, Why: why})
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
