package membership

import "slices"

// A member's stored states may not show that the function of an index has changed, because none of them
// has a value that the change affects. The member would then own keys, and could write entries that the
// other programs do not find. So a build also records what its function returns for sample states. A
// member whose function returns something else disputes the build.

// Sample is what the function of an index returns for sample states in which only one field is set.
// Programs are compared only by the fields that both index, so a function may begin to use a new one.
type Sample struct {
	Type   string `json:"type,omitempty" since:"2"`
	Index  string `json:"index,omitempty" since:"2"`
	Schema int    `json:"schema,omitempty" since:"2"` // in another version, the field may have another meaning
	Field  string `json:"field,omitempty" since:"2"`
	Hash   uint64 `json:"hash,omitempty,string" since:"2"` // of the values
}

// DisputesIn returns t.Disputes, and the builds in p whose samples differ from those of t.
func (t Trial) DisputesIn(p *Placement) []Build {
	builds := slices.Clip(t.Disputes)
	for _, x := range t.Samples {
		s := p.BuildOf(x.Type, x.Index)
		if known, ok := s.sampleLike(x); ok && known != x && !slices.Contains(builds, s.Build) {
			builds = append(builds, s.Build)
		}
	}
	return builds
}

// sampleLike returns the sample of the build with which x can be compared.
func (s BuildState) sampleLike(x Sample) (Sample, bool) {
	for _, known := range s.Samples {
		if known.Schema == x.Schema && known.Field == x.Field {
			return known, true
		}
	}
	return Sample{}, false
}

// addSample records x, unless its build has such a sample or is among the disputed ones. It reports
// whether p has changed.
func (p *draft) addSample(x Sample, disputed []Build) bool {
	s := p.BuildOf(x.Type, x.Index)
	_, isKnown := s.sampleLike(x)
	if isKnown || !p.Enforces(x.Type, x.Index) || x.Schema != p.Schemas[x.Type] || slices.Contains(disputed, s.Build) {
		return false
	}
	isObsolete := func(known Sample) bool { return known.Schema < x.Schema }
	s.Samples = append(slices.DeleteFunc(slices.Clone(s.Samples), isObsolete), x)
	p.setBuild(s)
	return true
}
