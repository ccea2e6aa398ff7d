package membership

import (
	"slices"

	"chainmail/internal/upgrade"
)

// Pin records that a member has pinned keys of one type, so that no change removes the member and
// loses them by accident. It is there before the first key is. Keys is an estimate, and at least 1.
type Pin struct {
	Member string `json:"member"`
	Type   string `json:"type"`
	Keys   int    `json:"keys"`
}

// PinnedKeys returns the Pin.Keys of a member and a type, or 0 if there is no such Pin.
func (p *Placement) PinnedKeys(member, typ string) int {
	for _, x := range p.Pins {
		if x.Member == member && x.Type == typ {
			return x.Keys
		}
	}
	return 0
}

// setPins replaces the given pins, and removes those without keys. seen is Command.Seen.
func (p *draft) setPins(ps []Pin, seen uint64) Result {
	out := slices.Clone(p.Pins)
	for _, x := range ps {
		if _, ok := p.Member(x.Member); !ok || p.Count(x.Type) != Pinned {
			return invalid("member %s reports pinned keys of type %q, but is not listed, or the type is not pinned",
				x.Member, x.Type)
		}
		out = slices.DeleteFunc(out, func(o Pin) bool { return o.Member == x.Member && o.Type == x.Type })
		if x.Keys > 0 {
			out = append(out, x)
		}
	}
	if slices.Equal(out, p.Pins) {
		return Result{Code: CodeUnchanged}
	}
	// A delayed command must not remove a pin on which newer keys rely.
	if seen != 0 && seen != p.Revision && p.Cluster() >= upgrade.OrderedPins {
		return reject(CodeStale, "pinned keys were counted at revision %d, but the revision is %d now; count again",
			seen, p.Revision)
	}
	p.Pins = out
	return Result{}
}
