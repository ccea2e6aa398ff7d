package membership

import (
	"slices"
	"strings"

	"chainmail/internal/upgrade"
)

// IsRetired reports whether a stored message of an actor type may run without the field f, whose Kind is ignored.
//
// A program that lacks a field may have removed it, or may be a rollback. The two look the same, so a stored
// message waits for its field. But before upgrade.RetiredFields, programs could remove one at any time, and
// reminders and events may set it for ever. So a field is retired if no member had it when the cluster
// reached that version, or has it while the cluster is still below.
func (p *Placement) IsRetired(typ string, f Field) bool {
	i, ok := p.findShape(typ)
	if !ok {
		return false
	}
	shape := p.Shapes[i]
	isRetired := func(f Field) bool {
		if p.Cluster() < upgrade.RetiredFields {
			return !p.anyMemberHas(typ, f)
		}
		return shape.Retired.has(f)
	}
	if shape.Fields.has(f) {
		return isRetired(f)
	}
	// A type that contains itself is registered only where it first occurs.
	return slices.ContainsFunc(shape.Fields, func(first Field) bool {
		return first.Of == f.Of && first.Name() == f.Name() && isRetired(first)
	})
}

func (all Fields) has(f Field) bool {
	_, found := slices.BinarySearchFunc(all, f, CompareFields)
	return found
}

// Name returns the last part of the field's path.
func (f Field) Name() string { return f.Path[strings.LastIndex(f.Path, ".")+1:] }

func (p *Placement) anyMemberHas(typ string, f Field) bool {
	return slices.ContainsFunc(p.Members, func(m Member) bool {
		t, _ := p.definition(m, typ)
		return t.Fields.has(f)
	})
}

// retireFields lists the fields of messages that no member has. It modifies no slice that p shares with
// its copies.
func (p *Placement) retireFields() {
	p.Shapes = slices.Clone(p.Shapes)
	for i, shape := range p.Shapes {
		for _, f := range shape.Fields {
			if strings.HasPrefix(f.Of, OfMessage) && !p.anyMemberHas(shape.Type, f) {
				p.Shapes[i].Retired = append(p.Shapes[i].Retired, f)
			}
		}
	}
}

// reviveFields ends the retirement of the fields that t has, because new messages may set them. It modifies
// no slice that p shares with its copies.
func (p *Placement) reviveFields(t Type) {
	i, ok := p.findShape(t.Name)
	if !ok || !slices.ContainsFunc(p.Shapes[i].Retired, t.Fields.has) {
		return
	}
	p.Shapes = slices.Clone(p.Shapes)
	// Append turns an empty list into nil, so that p equals its copy from a Raft snapshot.
	p.Shapes[i].Retired = append(Fields(nil), onlyIn(p.Shapes[i].Retired, t.Fields)...)
}
