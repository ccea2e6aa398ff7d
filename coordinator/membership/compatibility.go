package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Members register the fields of their actor types: those of the state, and of the messages and answers.
// These pass between programs, and reminders, outboxes and workflows store them. A program is refused if it
// would fail to decode a stored value, or would decode it as zero. Programs may add or remove fields,
// but not both at once, because a renamed field looks the same.

// Shape lists each field of an actor type that may be stored. Those of the state are of the
// cluster's schema version.
type Shape struct {
	Type   string `json:"type"`
	Fields Fields `json:"fields"`
	// Retired has those of the Fields that stored messages may lose. See Placement.IsRetired.
	Retired Fields `json:"retired,omitempty" since:"2"`
}

func (p *Placement) findShape(typ string) (int, bool) {
	return slices.BinarySearchFunc(p.Shapes, typ, func(s Shape, typ string) int { return cmp.Compare(s.Type, typ) })
}

// storedFields returns the fields in the Shape of a type.
func (p *Placement) storedFields(typ string) []Field {
	if i, ok := p.findShape(typ); ok {
		return p.Shapes[i].Fields
	}
	return nil
}

// setStoredFields replaces the Shape of a type. It modifies no slice that p shares with its copies.
func (p *Placement) setStoredFields(typ string, fields []Field) {
	i, exists := p.findShape(typ)
	p.Shapes = slices.Clone(p.Shapes)
	if exists {
		p.Shapes[i].Fields = fields
	} else {
		p.Shapes = slices.Insert(p.Shapes, i, Shape{Type: typ, Fields: fields})
	}
}

// recordFields adds the fields of t to those that may be stored. A field stays there when programs
// drop it, because its values do too.
func (p *Placement) recordFields(t Type) {
	p.reviveFields(t)
	stored := p.storedFields(t.Name)
	if added := onlyIn(t.fieldsIn(p.Schemas[t.Name]), stored); len(added) > 0 {
		p.setStoredFields(t.Name, slices.SortedFunc(slices.Values(slices.Concat(stored, added)), CompareFields))
	}
}

// fieldsIn returns the fields of t, without those of the state unless t has the given schema version.
func (t Type) fieldsIn(schema int) []Field {
	if t.Schema == schema {
		return t.Fields
	}
	return slices.DeleteFunc(slices.Clone(t.Fields), Field.isOfState)
}

// converts reports whether f is a part of a state that the Migrate function of t reads.
func (t Type) converts(f Field) bool {
	isWithin := func(inner, outer string) bool {
		rest, ok := strings.CutPrefix(inner, outer)
		return ok && (rest == "" || rest[0] == '.' || rest[0] == '[')
	}
	return f.isOfState() && slices.ContainsFunc(t.Converts, func(name string) bool {
		return isWithin(f.Path, name) || isWithin(name, f.Path)
	})
}

// whyIncompatible returns why a member must not run a program with the definition t, and what to do.
// It returns "" if the member may.
func (p *Placement) whyIncompatible(id string, t Type) string {
	self, _ := p.Member(id)
	if last, ok := p.definition(self, t.Name); ok && last.equal(t) && p.Places(id) {
		return "" // it only restarts, and each later program was compared with this one
	}
	if why := cmp.Or(p.whyTooOld(id, t), p.whyThirdVersion(id, t), p.whyUniquenessEnds(t)); why != "" {
		return why
	}
	stored := t.unconverted(p.storedFields(t.Name), p.Schemas[t.Name])
	if why := whyKindDiffers(t.Fields, stored, "stored data"); why != "" {
		return why
	}
	for _, m := range p.Members {
		other, ok := p.definition(m, t.Name)
		isAbsentStandby := m.Down && !p.Places(m.ID) && m.ID != id // it may never return
		if !ok || isAbsentStandby {
			continue
		}
		if why := p.whyProgramsDiffer(id, t, m.ID, other); why != "" {
			return why
		}
	}
	return ""
}

// whyProgramsDiffer compares the definition t that a member registers with the last one of some member,
// which may be the same.
func (p *Placement) whyProgramsDiffer(id string, t Type, otherID string, other Type) string {
	version := p.Schemas[t.Name]
	where := "the last program of member " + otherID
	theirs := t.unconverted(other.Fields, other.Schema)
	isReplacedCanary := otherID == id && other.Schema > version // it has stored no state
	isOutdated := other.Schema < min(version, t.Schema)         // the Shape has what is left of its state
	if isReplacedCanary || isOutdated {
		theirs = slices.DeleteFunc(slices.Clone(theirs), Field.isOfState)
	}
	why := cmp.Or(whyKindDiffers(t.Fields, theirs, where), whyRenamed(t.Fields, theirs, where))
	if why == "" && otherID != id && other.Schema > t.Schema && t.Schema == version {
		// That canary will have to read what this program stores.
		why = whyKindDiffers(other.unconverted(t.Fields, t.Schema), other.Fields, where)
	}
	return why
}

// unconverted returns those of the fields of a schema version that t decodes as they are stored.
func (t Type) unconverted(fields []Field, schema int) []Field {
	switch {
	case schema < t.Schema:
		return slices.DeleteFunc(slices.Clone(fields), t.converts)
	case schema > t.Schema: // it never loads such a state
		return slices.DeleteFunc(slices.Clone(fields), Field.isOfState)
	}
	return fields
}

// whyTooOld refuses a schema version that the cluster has left.
func (p *Placement) whyTooOld(id string, t Type) string {
	m, isListed := p.Member(id)
	last, ok := p.definition(m, t.Name)
	// The owner of a key is chosen by the versions of its replicas, so none of them may go back.
	isNotUpgradedYet := ok && last.Schema <= t.Schema
	isLastUnknown := isListed && m.Types == 0 // a recovery has lost its types
	if t.Schema >= p.Schemas[t.Name] || isNotUpgradedYet || isLastUnknown {
		return ""
	}
	return fmt.Sprintf("it has schema version %d, and the rollout of version %d is final; "+
		"start the member with a program that has that version or a later one", t.Schema, p.Schemas[t.Name])
}

// whyThirdVersion refuses to begin the rollout of a schema version during that of another. If each
// replica of a key had its own version, only one could own the key, and it could never stop.
func (p *Placement) whyThirdVersion(id string, t Type) string {
	var others []int
	for member, other := range definitionsOnRing(p, t.Name) {
		if member == id && other.Schema == t.Schema { // it adds no version
			return ""
		}
		if member != id && !p.isDown(member) && !slices.Contains(others, other.Schema) {
			others = append(others, other.Schema)
		}
	}
	if len(others) < 2 || slices.Contains(others, t.Schema) {
		return ""
	}
	slices.Sort(others)
	return fmt.Sprintf("it has schema version %d, while other members have the versions %v; "+
		"first finish or undo their rollout", t.Schema, others)
}

// whyUniquenessEnds refuses a program that drops a unique index while another one of it does not cover all
// keys yet. If the second replaces the first, nothing would protect the values in between.
func (p *Placement) whyUniquenessEnds(t Type) string {
	missing := slices.DeleteFunc(p.Constraints.missingIn(t), func(c Constraint) bool { return !c.IsUnique })
	unbuilt := slices.DeleteFunc(t.constraints(), func(c Constraint) bool {
		return !c.IsUnique || p.Constraints.Has(c) && !p.Building.Has(c)
	})
	if len(missing) == 0 || len(unbuilt) == 0 || p.IsAbandoned(t.Name) {
		return ""
	}
	return fmt.Sprintf("it lacks the unique index %s, and its unique index %s is not ready; first roll out a program with both, "+
		"and wait until `cluster index status` shows it as ready and without failed keys", missing[0].Index, unbuilt[0].Index)
}

// whyKindDiffers describes the first field that has another kind in theirs. where names their source.
func whyKindDiffers(mine, theirs []Field, where string) string {
	for _, f := range mine {
		i, found := slices.BinarySearchFunc(theirs, f, CompareFields)
		if !found || theirs[i].Kind == f.Kind {
			continue
		}
		remedy := "restore the type, and add a field or a method with another name"
		switch f.Of {
		case OfState:
			remedy = "raise Options.SchemaVersion, and let Options.Migrate first read the field with PreviousState.Read"
		case OfSource:
			remedy = "give the topic another name"
		case OfCodec:
			remedy = "restore Options.Codec, or give the type another name"
		}
		return fmt.Sprintf("%s is %s, but %s in %s; %s", f, f.Kind, theirs[i].Kind, where, remedy)
	}
	return ""
}

// whyRenamed describes the first value in which each of two programs has a field that the other lacks.
func whyRenamed(mine, theirs []Field, where string) string {
	removed := onlyIn(theirs, mine)
	for _, added := range onlyIn(mine, theirs) {
		i := slices.IndexFunc(removed, func(f Field) bool { return f.Of == added.Of })
		if i < 0 {
			continue
		}
		remedy := `keep the former name in a "cbor" or "json" tag`
		if added.isOfState() {
			remedy = `keep the former name in a tag ("page", or "cbor" or "json" inside a nested struct), ` +
				"or raise Options.SchemaVersion and read the former field in Options.Migrate"
		}
		return fmt.Sprintf("%s is new, and the field that %s encodes as %s is gone, so a value may become zero; "+
			"if it was renamed, %s; if the two are unrelated, add the new one in one rollout, "+
			"and remove the old one in a later one",
			added, where, removed[i].Path, remedy)
	}
	return ""
}

// onlyIn returns the fields of a that have no place in b.
func onlyIn(a, b []Field) []Field {
	return slices.DeleteFunc(slices.Clone(a), Fields(b).has)
}
