package membership

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/internal/plural"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// assignTokens sets the seeds of the sorted target of c. Members of Base keep their tokens. A new
// member inherits those of a leaver with its zone and weight, if that saves copies. Any other gets
// tokens that no member has.
func (p *Placement) assignTokens(target []ring.Member, c ChangeCommand) {
	if p.Cluster() < upgrade.InheritedTokens {
		return
	}
	isTaken := map[string]bool{}
	var dead, live []ring.Member // the leavers that may get an heir
	for _, m := range p.Base {
		isTaken[m.Seed()] = true
		switch i := slices.IndexFunc(target, func(x ring.Member) bool { return x.ID == m.ID }); {
		case i >= 0:
			target[i].TokenSeed = m.TokenSeed
		case !p.swapSavesCopies(m):
		case p.isDown(m.ID):
			dead = append(dead, m)
		default:
			live = append(live, m)
		}
	}
	// The dead come first. They leave before any join, so their keys would otherwise move twice.
	leavers := slices.Concat(dead, live)
	var unpaired []*ring.Member
	for i, m := range target {
		if !In(p.Base, m.ID) {
			unpaired = append(unpaired, &target[i])
		}
	}
	pair := func(prefers func(m, old ring.Member) bool) {
		unpaired = slices.DeleteFunc(unpaired, func(m *ring.Member) bool {
			fits := func(old ring.Member) bool { return old.Zone == m.Zone && old.Weight == m.Weight && prefers(*m, old) }
			k := slices.IndexFunc(leavers, fits)
			if k >= 0 {
				setSeed(m, leavers[k].Seed())
				leavers = slices.Delete(leavers, k, k+1)
			}
			return k >= 0
		})
	}
	// An heir of the change that c replaces keeps its leaver, because it may have most of its copies.
	// A member that returns is no such heir, although the leaver may have its former tokens.
	pair(func(m, old ring.Member) bool { return In(p.Target, m.ID) && m.Succeeds(old) })
	if len(c.Add) == len(c.Remove) { // as from --replace OLD=NEW
		pair(func(m, old ring.Member) bool { return slices.Index(c.Add, m.ID) == slices.Index(c.Remove, old.ID) })
	}
	pair(func(_, _ ring.Member) bool { return true })
	for _, m := range unpaired {
		seed := m.ID
		for n := 2; isTaken[seed]; n++ { // it returns, and its heir has its tokens
			seed = fmt.Sprintf("%s#%d", m.ID, n)
		}
		isTaken[seed] = true
		setSeed(m, seed)
	}
}

// setSeed stores a seed in its only form, so that members with the same tokens are equal.
func setSeed(m *ring.Member, seed string) {
	m.TokenSeed = seed
	if seed == m.ID {
		m.TokenSeed = ""
	}
}

// swapSavesCopies reports whether a member of Base is replaced with fewer copies if it has an heir.
// That is so unless it holds every key. Then the new member needs every key, whatever its tokens,
// and no other member needs any.
func (p *Placement) swapSavesCopies(old ring.Member) bool {
	zones := len(zonesOf(p.Base))
	isAloneInZone := len(zonesOf(excluding(p.Base, []string{old.ID}))) < zones
	return slices.ContainsFunc(p.countPairs(), func(w countPair) bool {
		// One that is down leaves first, so other zones would get its keys in between.
		holdsAllForZone := isAloneInZone && zones <= w.base && !p.isDown(old.ID)
		return len(p.Base) > w.base && !holdsAllForZone
	})
}

// WhyNoSwap explains why a change adds and removes members without a swap that would save copies.
// It returns "" if the change misses none. target must come from Preview.
func (p *Placement) WhyNoSwap(target []ring.Member) string {
	var leavers, joiners []string
	hasFittingPair := false
	hasOldTokens := func(m ring.Member) bool { return In(p.Base, m.ID) || slices.ContainsFunc(p.Base, m.Succeeds) }
	unpaired := slices.DeleteFunc(slices.Clone(target), hasOldTokens)
	for _, m := range unpaired {
		joiners = append(joiners, m.ID)
	}
	for _, old := range p.Base {
		if In(target, old.ID) || slices.ContainsFunc(target, old.Succeeds) || !p.swapSavesCopies(old) {
			continue
		}
		leavers = append(leavers, old.ID)
		fits := func(m ring.Member) bool { return m.Zone == old.Zone && m.Weight == old.Weight }
		hasFittingPair = hasFittingPair || slices.ContainsFunc(unpaired, fits)
	}
	if len(leavers) == 0 || len(joiners) == 0 {
		return ""
	}
	var needs []string
	if !hasFittingPair {
		needs = append(needs, "the same zone and weight")
	}
	if p.Cluster() < upgrade.InheritedTokens {
		needs = append(needs, fmt.Sprintf("cluster version %d (cluster upgrade finalize)", upgrade.InheritedTokens))
	}
	return fmt.Sprintf("%s cannot inherit the tokens of %s, so more copies move; a swap needs %s",
		plural.List(joiners, ", "), plural.List(leavers, ", "), strings.Join(needs, " and "))
}

// Inheritances returns the ID of the leaver in each swap among the steps, by the ID of its heir. It
// returns nil if there is no swap.
func Inheritances(steps []ring.Step) (leavers map[string]string) {
	for _, s := range steps {
		if s.Kind != ring.Swap {
			continue
		}
		if leavers == nil {
			leavers = map[string]string{}
		}
		leavers[s.Member.ID] = s.Leaver
	}
	return leavers
}
