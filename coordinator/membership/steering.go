package membership

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/admin"
	"chainmail/ring"
)

// Steer is the command that changes Placement.Steering. Exactly one field is set.
type Steer struct {
	Cordon          string      `json:",omitempty" since:"5"`
	Uncordon        string      `json:",omitempty" since:"5"`
	Prefer          *Preference `json:",omitempty" since:"5"` // with an empty Member, the key's preference is removed
	Balance         *Balance    `json:",omitempty" since:"5"`
	EnableBalancer  bool        `json:",omitempty" since:"5"`
	DisableBalancer bool        `json:",omitempty" since:"5"`
}

// MaxPreferences is how many keys can have an owner that an operator has named. Each client gets the list.
const MaxPreferences = 256

// OwnerAt is like Owner for the key with token t, and follows p.Steering.
func (p *Placement) OwnerAt(t ring.Token, typ string, set []string) string {
	return p.Owner(typ, p.Steering.Order(set, p.Steering.Preferred(t)))
}

// PreferredOwners describes the preferences of p.Steering.
func (p *Placement) PreferredOwners() ([]admin.PreferredOwner, error) {
	out := []admin.PreferredOwner{}
	if len(p.Steering.Preferences) == 0 { // there may be no ring yet
		return out, nil
	}
	layout, err := p.Layout()
	if err != nil {
		return nil, err
	}
	for _, x := range p.Steering.Preferences {
		owner := p.OwnerAt(x.Token, x.Type, layout.Replicas(x.Token, p.Count(x.Type)))
		out = append(out, admin.PreferredOwner{Type: x.Type, Key: x.Key, Member: x.Member, Owner: owner, Why: x.Why})
	}
	return out, nil
}

// IsCordoned reports whether an operator has cordoned a member.
func (p *Placement) IsCordoned(id string) bool { return slices.Contains(p.Steering.Cordoned, id) }

// steeringPrefix begins the names of the settings that exist once for each member or key.
const steeringPrefix = "steering of "

// setting returns the name of the value that c sets; see Command.Setting.
func (c *Steer) setting() string {
	switch {
	case c.Prefer != nil:
		return fmt.Sprintf("%skey %016x", steeringPrefix, uint64(c.Prefer.Token))
	case c.Balance != nil: // it names the revision that it is for
		return ""
	case c.EnableBalancer || c.DisableBalancer:
		return "balancer"
	}
	return steeringPrefix + "member " + c.Cordon + c.Uncordon
}

func (p *draft) steer(c Steer) (r Result) {
	switch {
	case c.Cordon != "":
		r = p.cordon(c.Cordon)
	case c.Uncordon != "":
		r = p.uncordon(c.Uncordon)
	case c.Prefer != nil:
		r = p.prefer(*c.Prefer)
	case c.Balance != nil:
		r = p.balance(*c.Balance)
	case c.EnableBalancer:
		r = p.enableBalancer()
	case c.DisableBalancer:
		r = p.disableBalancer()
	default:
		return invalid("the request names no member")
	}
	p.Steering.Revision = p.Revision + 1
	return r
}

// mayReturn reports whether a member is listed, or is away and will be put back on the ring.
func (p *Placement) mayReturn(id string) bool {
	_, isListed := p.Member(id)
	return isListed || slices.Contains(p.Wanted(), id)
}

func (p *draft) cordon(id string) Result {
	i, isCordoned := slices.BinarySearch(p.Steering.Cordoned, id)
	switch {
	case !p.mayReturn(id):
		return reject(CodeUnknownMember, "no member %.64q", id)
	case isCordoned:
		return Result{Code: CodeUnchanged}
	}
	p.Steering.Cordoned = slices.Insert(slices.Clone(p.Steering.Cordoned), i, id)
	return Result{}
}

func (p *draft) uncordon(id string) Result {
	switch {
	case !p.mayReturn(id):
		return reject(CodeUnknownMember, "no member %.64q", id)
	case !p.IsCordoned(id):
		return Result{Code: CodeUnchanged}
	}
	p.Steering.Cordoned = nilIfEmpty(difference(p.Steering.Cordoned, []string{id}))
	return Result{}
}

// prefer sets or removes an operator's preference.
func (p *draft) prefer(x Preference) Result {
	all := slices.Clone(p.Steering.Preferences)
	i, exists := p.Steering.Find(x.Token)
	if exists && all[i] == x || !exists && x.Member == "" {
		return Result{Code: CodeUnchanged}
	}
	if exists {
		all = slices.Delete(all, i, i+1)
	}
	if x.Member != "" {
		if r := p.checkPreference(x); r.Code != CodeOK {
			return r
		}
		all = slices.Insert(all, i, x)
	}
	if named := slices.DeleteFunc(slices.Clone(all), isLeaders); len(named) > MaxPreferences {
		return invalid("%d keys have a named owner, which is the limit; unset some first, see: cluster owner list", MaxPreferences)
	}
	p.Steering.Preferences = nilIfEmpty(all)
	return Result{}
}

// checkPreference rejects a preference that could have no effect now.
func (p *Placement) checkPreference(x Preference) Result {
	layout, err := p.Layout()
	switch {
	case err != nil:
		return invalid("%v", err)
	case !p.wasRegistered(x.Type):
		return invalid("no member has registered type %.64q", x.Type)
	case p.Count(x.Type) == Pinned:
		return invalid("the keys of type %q are pinned, so their names select their owners", x.Type)
	}
	if set := layout.Replicas(x.Token, p.Count(x.Type)); !slices.Contains(set, x.Member) {
		return invalid("member %.64q is not a replica of this key; name one of %s", x.Member, strings.Join(set, ", "))
	}
	return Result{}
}

// pruneSteering drops the members that have left permanently. A new member with the same ID must not
// inherit a cordon.
func (p *draft) pruneSteering() {
	isGone := memoize(func(id string) bool { return !p.mayReturn(id) })
	prefersGone := func(x Preference) bool { return isGone(x.Member) }
	s := &p.Steering
	if slices.ContainsFunc(slices.Concat(s.Cordoned, s.Reserved), isGone) || slices.ContainsFunc(s.Preferences, prefersGone) {
		s.Cordoned = nilIfEmpty(slices.DeleteFunc(slices.Clone(s.Cordoned), isGone))
		s.Reserved = nilIfEmpty(slices.DeleteFunc(slices.Clone(s.Reserved), isGone))
		s.Preferences = nilIfEmpty(slices.DeleteFunc(slices.Clone(s.Preferences), prefersGone))
		s.Revision = p.Revision + 1
	}
}

// nilIfEmpty returns a list as it is after a snapshot, so that all members have equal placements.
func nilIfEmpty[T any](list []T) []T {
	if len(list) == 0 {
		return nil
	}
	return list
}
