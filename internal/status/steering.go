package status

import (
	"cmp"

	"chainmail/coordinator/membership"
)

// moveEventPrefix begins the events about single keys, and no others.
const moveEventPrefix = "key "

// steeringEvents describes what has changed for whole members.
func steeringEvents(old, s *membership.Steering) (out []string) {
	add := func(ids []string, text string) {
		for _, id := range ids {
			out = append(out, "member "+id+" "+text)
		}
	}
	add(without(s.Cordoned, old.Cordoned), "is cordoned")
	add(without(old.Cordoned, s.Cordoned), "is no longer cordoned")
	add(without(s.Reserved, old.Reserved), "is reserved for its hottest key, so other replicas own its other keys")
	add(without(old.Reserved, s.Reserved), "is no longer reserved for a hot key, and owns its other keys again")
	if s.IsManual != old.IsManual {
		out = append(out, "the balancer is "+map[bool]string{true: "disabled", false: "enabled"}[s.IsManual])
	}
	return out
}

// changedPreferences returns the preferences of p that old lacks, and those that p lacks without their members.
func changedPreferences(old, p *membership.Placement) (out []membership.Preference) {
	if old == nil || old.Steering.Revision == p.Steering.Revision {
		return nil
	}
	for _, x := range p.Steering.Preferences {
		if i, found := old.Steering.Find(x.Token); !found || old.Steering.Preferences[i] != x {
			out = append(out, x)
		}
	}
	for _, x := range old.Steering.Preferences {
		if _, found := p.Steering.Find(x.Token); !found {
			x.Member = ""
			out = append(out, x)
		}
	}
	return out
}

// describeMove describes a result of changedPreferences, with the given text for its key.
func describeMove(key string, x membership.Preference) string {
	if x.Member == "" {
		return moveEventPrefix + key + " no longer has a preferred owner"
	}
	return moveEventPrefix + key + " runs on member " + x.Member + ", because " + cmp.Or(x.Why, "an operator has asked for that")
}
