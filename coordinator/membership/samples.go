package membership

import "slices"

// A member's stored states may not show that the function of an index has changed, because none of them
// has a value that the change affects. The member would then own keys, and could write entries that the
// other programs do not find. So a build also records what its function returns for sample states. A
// member whose function returns something else disputes the build.

// Sample is what the function of an index returns for sample states in which only one field is set.
type Sample struct {
	Type   string `json:"type,omitempty" since:"2"`
	Index  string `json:"index,omitempty" since:"2"`
	Schema int    `json:"schema,omitempty" since:"2"` // in another version, the field may have another meaning
	Field  string `json:"field,omitempty" since:"2"`
	Hash   uint64 `json:"hash,omitempty,string" since:"2"` // of the values
}

// DisputesIn returns t.Disputes, and the builds in p whose samples differ from those of t. That includes a
// sample for a field that the build does not index. Members report the result.
func (t Trial) DisputesIn(p *Placement) []Build {
	builds := slices.Clip(t.Disputes)
	for _, x := range t.Samples {
		s := p.BuildOf(x.Type, x.Index)
		isSampled := slices.ContainsFunc(s.Samples, func(known Sample) bool { return known.Schema == x.Schema })
		if isSampled && !slices.Contains(s.Samples, x) && !slices.Contains(builds, s.Build) {
			builds = append(builds, s.Build)
		}
	}
	return builds
}

// isLike reports whether two samples of one index can be compared.
func (x Sample) isLike(y Sample) bool { return x.Schema == y.Schema && x.Field == y.Field }

// addSample records x, unless its build has such a sample or is among the disputed ones. It reports
// whether p has changed.
func (p *draft) addSample(x Sample, disputed []Build) bool {
	s := p.BuildOf(x.Type, x.Index)
	isKnown := slices.ContainsFunc(s.Samples, x.isLike)
	if isKnown || !p.Enforces(x.Type, x.Index) || x.Schema != p.Schemas[x.Type] || slices.Contains(disputed, s.Build) {
		return false
	}
	isObsolete := func(known Sample) bool { return known.Schema < x.Schema }
	s.Samples = append(slices.DeleteFunc(slices.Clone(s.Samples), isObsolete), x)
	p.setBuild(s)
	return true
}
