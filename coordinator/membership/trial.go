package membership

import (
	"slices"

	"chainmail/internal/upgrade"
)

// Trial is what a member has found by trying its program on the states that it stores. As a command,
// it replaces the member's earlier disputes.
type Trial struct {
	Member      string       `json:",omitempty" since:"2"`
	Start       uint64       `json:",omitempty" since:"2"`
	Disputes    []Build      `json:",omitempty" since:"2"` // the program would have written other entries
	Conversions []Conversion `json:",omitempty" since:"2"`
	Samples     []Sample     `json:",omitempty" since:"2"`
}

// Conversion lists the fields to which Migrate gives other values between two schema versions. The meaning
// of such a field may have changed, so programs of the earlier version must not read it any more.
type Conversion struct {
	Type    string   `json:"type,omitempty" since:"2"`
	From    int      `json:"from,omitempty" since:"2"`
	To      int      `json:"to,omitempty" since:"2"`
	Changes []string `json:"changes,omitempty" since:"2"` // each is a Field.Path; sorted
}

// WouldChange reports whether recording t would change p.
func (t Trial) WouldChange(p *Placement) bool {
	return (&draft{Placement: *p}).recordTrial(t).Code == CodeOK
}

func (p *draft) recordTrial(t Trial) Result {
	m, ok := p.Member(t.Member)
	if !ok || m.Start != t.Start { // the process may have had another program
		return Result{Code: CodeUnchanged}
	}
	if !p.Places(m.ID) { // it writes no entries, so it must not hold up a rebuild
		t.Samples = nil
	}
	// Only the member decides about samples for new fields, because older binaries must compute the same here.
	isNew := func(x Sample) bool { return !slices.ContainsFunc(p.BuildOf(x.Type, x.Index).Samples, x.isLike) }
	disputes := Trial{Disputes: t.Disputes, Samples: slices.DeleteFunc(slices.Clone(t.Samples), isNew)}.DisputesIn(&p.Placement)
	hasChanged := p.setDisputes(t.Member, disputes)
	// A rebuild may begin when a member with the former program stops. It must not get that member's samples.
	if isRunning(m) {
		for _, x := range t.Samples {
			hasChanged = p.addSample(x, disputes) || hasChanged
		}
	}
	for _, c := range t.Conversions {
		hasChanged = p.addConversion(c) || hasChanged
	}
	if !hasChanged {
		return Result{Code: CodeUnchanged}
	}
	return Result{}
}

// addConversion merges c with what other members have found. It reports whether p has changed.
func (p *draft) addConversion(c Conversion) bool {
	i := slices.IndexFunc(p.Conversions, func(o Conversion) bool { return o.Type == c.Type && o.From == c.From && o.To == c.To })
	if i < 0 {
		p.Conversions = append(slices.Clip(p.Conversions), c)
		return true
	}
	known := p.Conversions[i].Changes
	c.Changes = slices.Compact(slices.Sorted(slices.Values(slices.Concat(known, c.Changes))))
	if len(c.Changes) == len(known) {
		return false
	}
	p.Conversions = slices.Clone(p.Conversions)
	p.Conversions[i] = c
	return true
}

// pruneConversions removes the conversions that a canary has reported, once no process with its schema
// version is left. The canary has converted no state, and the next one may have another Migrate.
func (p *draft) pruneConversions() {
	isWithdrawn := func(c Conversion) bool {
		return c.To > p.Schemas[c.Type] && !slices.ContainsFunc(p.Members, func(m Member) bool {
			t, _ := p.definition(m, c.Type)
			before, _ := p.old.Member(m.ID)
			return t.Schema == c.To && m.Start == before.Start
		})
	}
	if slices.ContainsFunc(p.Conversions, isWithdrawn) {
		// Concat turns an empty result into nil, so that p equals its copy from a Raft snapshot.
		p.Conversions = slices.Concat(slices.DeleteFunc(slices.Clone(p.Conversions), isWithdrawn))
	}
}

// CanRead reports whether a program with the schema version own and the given fields can read a state of
// the later version stored. That version must have all those fields, with their kinds and their meaning.
func CanRead(p *Placement, typ string, own, stored int, fields []Field) bool {
	isKept := false
	for _, t := range definitionsOnRing(p, typ) {
		if t.Schema != stored {
			continue
		}
		if slices.ContainsFunc(fields, func(f Field) bool { return !slices.Contains(t.Fields, f) }) {
			return false
		}
		isKept = true
	}
	return isKept && keepsMeaning(p, typ, own, stored, fields)
}

// keepsMeaning reports whether Migrate is known not to change the given fields between two schema versions.
func keepsMeaning(p *Placement, typ string, from, to int, fields []Field) bool {
	isTried := p.Cluster() < upgrade.Trials // no member reports trials yet, so there is none to wait for
	for _, c := range p.Conversions {
		if c.Type != typ {
			continue
		}
		isBetween := from <= c.From && c.From < to
		if isBetween && slices.ContainsFunc(fields, func(f Field) bool { return slices.Contains(c.Changes, f.Path) }) {
			return false
		}
		isTried = isTried || c.To == to
	}
	return isTried
}

// MayMisread reports whether one of the given fields of a schema version may have another meaning in the
// version of some member.
func MayMisread(p *Placement, typ string, schema int, fields []Field) bool {
	for _, t := range definitionsOnRing(p, typ) {
		if t.Schema != schema && !keepsMeaning(p, typ, min(schema, t.Schema), max(schema, t.Schema), fields) {
			return true
		}
	}
	return false
}
