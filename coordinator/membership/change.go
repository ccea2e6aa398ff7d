package membership

import (
	"cmp"
	"fmt"
	"slices"

	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// change starts a change, or replaces the running one.
func (p *draft) change(c ChangeCommand) Result {
	// First, so that a retry finds its change instead of being refused because that one runs.
	if r, seen := p.checkIdempotencyKey(c); seen {
		return r
	}
	c, r := Resolve(&p.Placement, c)
	if r.Code != CodeOK {
		return r
	}
	repeatsTarget := c.Members != nil && c.IsEmpty()
	if changes := p.Changes(); repeatsTarget && len(changes) > 0 && changes[0].Outcome != Aborted {
		// The caller can wait for the change that leads, or has led, to these members. After an
		// abort there is none, so it gets an empty change instead.
		return Result{Code: CodeUnchanged, ID: changes[0].ID}
	}
	// Quorums span at most two rings, so only one change can run.
	if p.Running != nil && !c.Retarget {
		return Result{Code: CodeRunning, ID: p.Running.ID,
			Text: "change " + p.Running.ID + " is running; wait for it, abort it, or retarget it"}
	}
	if p.Running == nil && c.Retarget {
		return Result{Code: CodeUnknownChange,
			Text: "no change is running, so there is nothing to retarget; submit an ordinary change"}
	}
	target, steps, r := Preview(&p.Placement, c)
	if r.Code != CodeOK {
		return r
	}
	if r := FirstWarning(Checks(&p.Placement, c, target)); r.Code != CodeOK {
		return r
	}
	// A retarget begins at the base ring, which has every write. It inherits the planned counts,
	// so read them before endChange clears them.
	counts := p.CountsAfter(c)
	p.endChange(Retargeted, c.Why)
	ch := Change{ID: fmt.Sprintf("c-%d", p.Revision+1), Key: c.Key, By: c.By, Why: c.Why,
		Add: slices.Clone(c.Add), Remove: slices.Clone(c.Remove), Replicas: slices.Clone(c.Replicas),
		Weights: slices.Clone(c.Weights), Members: slices.Clone(c.Members), Started: p.Version + 1, Steps: len(steps), StartedAt: p.At}
	p.Running = &ch
	p.Counts = counts
	p.recordFormerCounts(c.Replicas)
	// Existing keys may be lowered to one replica, without a first use that would report it.
	p.Single = p.Single || slices.ContainsFunc(c.Replicas, func(x Count) bool { return x.Replicas == 1 })
	p.Previous = p.Base
	p.Target = target
	p.adoptWeights(target)
	add, remove := c.events()
	p.transition(add, c.Add...)
	p.transition(remove, c.Remove...)
	if len(p.Base) == 0 { // the first ring: there is nothing to copy
		isInTarget := func(m Member) bool { return In(target, m.ID) }
		p.transition(EventAdd, idsOf(p.Members, isInTarget)...) // also founders that c does not name
		p.setBase(target)
		p.Previous = target
		p.Founders = nil
		p.endFounding()
		p.ClusterVersion = p.commonVersion()
		ch.StepDone = ch.Steps
		steps = nil
	}
	ch.Steps += len(p.Shifts())
	p.Version++
	p.start(steps)
	return Result{ID: ch.ID}
}

// Preview validates a change without applying it. It returns the target member set and the chain
// of steps that leads there, or a Result that says why the change would be rejected. It ignores
// warnings, and whether another change is running. c must come from Resolve.
func Preview(p *Placement, c ChangeCommand) ([]ring.Member, []ring.Step, Result) {
	if !p.fitsPlan(c.ExpectVersion) {
		return nil, nil, reject(CodeStale, "planned for version %d, but the version is %d now; plan again",
			c.ExpectVersion, p.Version)
	}
	target, r := targetOf(p, c)
	if r.Code != CodeOK {
		return nil, nil, r
	}
	r = cmp.Or(p.checkFirstRing(c, target), checkAutomatic(p, c), checkCounts(p, c), checkAccepted(c))
	if r.Code != CodeOK {
		return nil, nil, r
	}
	steps, err := p.chainBetween(p.Base, target)
	if err != nil {
		return nil, nil, invalid("%v", err)
	}
	return target, steps, Result{}
}

// checkIdempotencyKey reports whether the idempotency key of c was used before. If so, it also
// returns the result: CodeUnchanged for a retry of the same change, CodeKeyReused for a different
// change.
func (p *draft) checkIdempotencyKey(c ChangeCommand) (Result, bool) {
	if c.Key == "" {
		return Result{}, false
	}
	all := p.History
	if p.Running != nil {
		all = append(slices.Clip(all), *p.Running)
	}
	for _, h := range all {
		if h.Key != c.Key {
			continue
		}
		isSame := slices.Equal(h.Add, c.Add) && slices.Equal(h.Remove, c.Remove) &&
			slices.Equal(h.Replicas, c.Replicas) && slices.Equal(h.Weights, c.Weights)
		if len(c.Members) > 0 { // h has the result of Resolve, which depends on the placement of that time
			isSame = slices.Equal(h.Members, c.Members)
		}
		if isSame {
			return Result{Code: CodeUnchanged, ID: h.ID}, true
		}
		return Result{Code: CodeKeyReused, ID: h.ID,
			Text: fmt.Sprintf("idempotency key %q was used for change %s, which is different; use a new key",
				c.Key, h.ID)}, true
	}
	return Result{}, false
}

// start begins the next step of the running change: the first of the given ring steps or, if there
// is none, a step that leaves the ring unchanged (see Shift). If no step remains, it ends the
// change. It does not increment the version.
func (p *draft) start(steps []ring.Step) {
	// Reports count only for their own stage.
	p.Reports = nil
	p.StageBegan = p.Version
	p.StepBegan = p.Version
	p.Shift = nil
	p.keepDownMembers()
	shifts := p.Shifts()
	if p.Running != nil && p.Cluster() >= upgrade.InheritedTokens {
		// The swap of a dead member becomes two steps while its heir is down.
		ch := p.editRunning()
		ch.Steps = ch.StepDone + len(steps) + len(shifts)
	}
	isCountNext := len(steps) == 0 && len(shifts) > 0 && shifts[0].Count != nil
	if isCountNext {
		// The only copy of a key cannot be replicated while its member is down. End the change, so
		// that it does not block all others.
		if why := p.whyCannotRaise(shifts[0].Count.Type); why != "" {
			p.endChange(Aborted, why)
			shifts = nil
		}
	}
	switch {
	case len(steps) > 0:
		p.Next = p.nextRing(steps)
		p.Stage = StageCopy
	case len(shifts) > 0:
		p.Next = p.Base
		p.Shift = &shifts[0]
		p.Stage = StageCopy
	default:
		p.Next = p.Base
		p.Target = p.Base
		p.Stage = StageStable
		p.endChange(Done, "")
		p.Previous = p.Base
		p.trimKept()
	}
	for i, m := range p.Members {
		hasRanges := In(p.Base, m.ID) || In(p.Next, m.ID)
		if (m.Refilling || m.GivenUp) && !hasRanges { // nothing is left to fill
			m.Refilling = false
			m.GivenUp = false
			*p.editMember(i) = m
		}
	}
}

// JointSteps returns how many of the first steps of a chain from Base are taken at once. That is
// normally 1.
//
// Members that are down leave together if every replica set keeps a read quorum without them, as
// after the loss of a zone. If they left one by one, the later ones would gain the ranges of the
// first, and its step would wait for them.
func (p *Placement) JointSteps(steps []ring.Step) int {
	n := 0
	for n < len(steps) && steps[n].Kind == ring.Leave && p.isDown(steps[n].Member.ID) {
		n++
	}
	leaves := func(id string) bool { return !In(steps[n-1].Next, id) }
	if n < 2 || p.CountWithoutReadQuorum(leaves) != 0 {
		return 1
	}
	return n
}

// nextRing returns the ring that the next step of a chain from Base leads to.
func (p *Placement) nextRing(steps []ring.Step) []ring.Member {
	return steps[p.JointSteps(steps)-1].Next
}

// endChange ends the running change with the given outcome, and adds it to the list of past
// changes. The argument because is the reason, if no operator asked for this outcome. The text
// becomes part of the replicated state, so every version of the binary must produce exactly the
// same text.
func (p *draft) endChange(o Outcome, because string) {
	if p.Running == nil {
		return
	}
	ch := *p.Running
	ch.Outcome = o
	ch.Because = because
	ch.Ended = p.Version
	ch.EndedAt = p.At
	ch.Paused = false
	p.History = append(slices.Clip(p.History), ch)
	if d := len(p.History) - MaxHistory; d > 0 {
		p.History = slices.Clone(p.History[d:])
	}
	p.Running = nil
	p.Counts = nil
}

// Changes returns the running change, if any, followed by the ended ones, newest first. A change
// that retargeted another one inherits its unfinished work, so the returned Add, Remove,
// Replicas and Weights include the inherited entries.
func (p *Placement) Changes() []Change {
	out := slices.Clone(p.History)
	if p.Running != nil {
		out = append(out, *p.Running)
	}
	for i := 1; i < len(out); i++ {
		if before := out[i-1]; before.Outcome == Retargeted {
			ch := &out[i]
			named := slices.Concat(ch.Add, ch.Remove)
			ch.Add = withInherited(ch.Add, before.Add, named)
			ch.Remove = withInherited(ch.Remove, before.Remove, named)
			ch.Replicas = countsWith(ch.Replicas, before.Replicas)
			ch.Weights = mergeByName(ch.Weights, before.Weights, func(w Weight) string { return w.Member })
		}
	}
	slices.Reverse(out)
	return out
}

// ChangeBegan returns the placement version at which the running change began, or 0 if there is
// none. A change that replaced another one counts as its continuation. If copies were declared
// lost in the meantime, it returns the version of that declaration instead.
func (p *Placement) ChangeBegan() uint64 {
	if p.Running == nil {
		return 0
	}
	began := p.Running.Started
	for i := len(p.History) - 1; i >= 0 && p.History[i].Outcome == Retargeted; i-- {
		began = p.History[i].Started
	}
	return max(began, p.LostAt())
}

// withInherited appends to the members that a change adds or removes (list) those that it inherits
// from the change that it replaced (older). It skips the members that the new change names itself
// (named).
func withInherited(list, older, named []string) []string {
	return slices.Concat(list, difference(older, named))
}

// Steps returns the remaining steps of the running change, from Base to Target, or nil if no step
// is active. Their order depends on which members are down now.
func Steps(p *Placement) []ring.Step {
	if p.Stage == StageStable {
		return nil
	}
	steps, err := p.chainBetween(p.Base, p.Target)
	if err != nil {
		return nil
	}
	// The active step stays first, even if members were marked down or up since it began.
	if len(steps) > 0 && !slices.Equal(steps[0].Next, p.Next) {
		active, _ := ring.Chain(p.Base, p.Next, nil) // several if members leave together; see JointSteps
		if rest, err := p.chainBetween(p.Next, p.Target); err == nil {
			return append(active, rest...)
		}
	}
	return steps
}

// advance ends the current stage of the active step. The command must name the current version and
// stage, and all required reports must have arrived.
func (p *draft) advance(c Advance) Result {
	// A delayed or repeated command must not end a later stage.
	if p.Stage == StageStable || c.Version != p.Version || c.Stage != p.Stage {
		return reject(CodeStale, "made for version %d, stage %s, but now it is version %d, stage %s",
			c.Version, c.Stage, p.Version, p.Stage)
	}
	if p.Running.Paused {
		return Result{Code: CodeNotReady, ID: p.Running.ID,
			Text: "change " + p.Running.ID + " is paused; resume it first"}
	}
	// The leader has checked this, but a member may have failed since.
	if w := Waiting(&p.Placement); len(w) > 0 {
		return Result{Code: CodeNotReady, ID: p.Running.ID, Text: w[0].String()}
	}
	id := p.Running.ID
	p.Version++
	if p.Stage == StageCopy { // from this version on, quorums need both rings
		p.Stage = StageSwitch
		p.StageBegan = p.Version
		p.Reports = nil
		return Result{ID: id}
	}
	// A majority of each new replica set has every committed write, so the old ring can go.
	ch := p.editRunning()
	ch.StepDone += max(1, len(p.Base)-len(p.Next)) // each member that leaves counts as a step
	p.setBase(p.Next)
	p.Replicas = p.NextReplicas()
	p.Kept = p.NextKept()
	p.Shift = nil
	p.start(p.chain())
	return Result{ID: id}
}

// chainBetween returns the steps between two member sets. A new member with a full disk counts as
// down, so that a dead member does not stay on the ring to swap with it.
func (p *Placement) chainBetween(from, to []ring.Member) ([]ring.Step, error) {
	return ring.Chain(from, to, func(id string) bool {
		m, _ := p.Member(id)
		return m.Down || m.DiskFull && !In(from, id)
	})
}

// chain returns the steps from Base to Target.
func (p *draft) chain() []ring.Step {
	steps, err := p.chainBetween(p.Base, p.Target)
	if err != nil { // cannot happen: both ends were checked when the change began
		panic("membership: no chain from a ring of the change to its target: " + err.Error())
	}
	return steps
}

// checkRunning returns CodeOK if ref names the running change.
func (p *draft) checkRunning(ref ChangeRef) Result {
	switch {
	case p.Running != nil && (ref.ID == "" || ref.ID == p.Running.ID):
		return Result{}
	case slices.ContainsFunc(p.History, func(h Change) bool { return h.ID == ref.ID }):
		return Result{Code: CodeUnchanged, ID: ref.ID, Text: "change " + ref.ID + " has ended"}
	}
	return Result{Code: CodeUnknownChange, ID: ref.ID, Text: fmt.Sprintf("no change %q is running", ref.ID)}
}

// abort ends the running change at its last finished step. The active step is abandoned, and Base
// remains the ring. Finished steps are not undone; that takes a new change.
func (p *draft) abort(ref ChangeRef) Result {
	if r := p.checkRunning(ref); r.Code != CodeOK {
		return r
	}
	ch := p.Changes()[0]
	p.Version++
	p.endChange(Aborted, "")
	p.transition(EventAbort, idsOf(p.Members, func(m Member) bool {
		// The change also names a member that died while joining, and its substitute.
		isNamed := slices.Contains(ch.Add, m.ID) || slices.Contains(ch.Remove, m.ID)
		return isNamed || m.State == Joining || m.State == Leaving // the history may have lost their change
	})...)
	p.Target = p.Base
	p.adoptWeights(p.Base)
	p.start(nil)
	return Result{ID: ch.ID}
}

func (p *draft) pause(ref ChangeRef) Result {
	if r := p.checkRunning(ref); r.Code != CodeOK {
		return r
	}
	if p.Running.Paused {
		return Result{Code: CodeUnchanged, ID: p.Running.ID}
	}
	p.editRunning().Paused = true
	return Result{ID: p.Running.ID}
}

func (p *draft) resume(ref ChangeRef) Result {
	if r := p.checkRunning(ref); r.Code != CodeOK {
		return r
	}
	if !p.Running.Paused {
		return Result{Code: CodeUnchanged, ID: p.Running.ID}
	}
	p.editRunning().Paused = false
	return Result{ID: p.Running.ID}
}

// editRunning is like editMember, for the running change.
func (p *draft) editRunning() *Change {
	ch := *p.Running
	p.Running = &ch
	return &ch
}
