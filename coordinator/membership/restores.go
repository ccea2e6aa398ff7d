package membership

import (
	"maps"
	"slices"

	"chainmail/internal/plural"
	"chainmail/internal/view"
	"chainmail/ring"
)

// RunningRestore is the pause of delivery for the keys that one restore writes. It never expires, because
// the keys of an interrupted restore disagree on which messages have run.
type RunningRestore struct {
	ID    string   `json:"id,omitempty" since:"4"`    // chosen by whoever restores
	Types []string `json:"types,omitempty" since:"4"` // sorted; none stands for all
	Key   string   `json:"key,omitempty" since:"4"`   // of the only type; "" stands for all
	Began int64    `json:"began,omitempty" since:"4"` // Unix time in milliseconds

	// Prefix limits the pause to the keys of Types whose names begin with it.
	Prefix string `json:"prefix,omitempty" since:"5"`
	// Continues is the ID of the snapshot if its saved work goes on by itself after the restore, or else "".
	Continues string `json:"continues,omitempty" since:"5"`
	// NewTypes has the saved types that the cluster must register, with their replica counts as in Type. They are
	// abandoned until a member has them. Only the command has this field.
	NewTypes map[string]int `json:"new_types,omitempty" since:"5"`
	// IsForeign reports that the snapshot is of another cluster; see Delivery.Adopted.
	IsForeign bool `json:"foreign,omitempty" since:"5"`
	// Origins is added to Delivery.Origins. Only the command has this field.
	Origins []string `json:"origins,omitempty" since:"5"`
}

// maxOrigins bounds Delivery.Origins.
const maxOrigins = 64

// maxRestores bounds the size of the placement, and the search that each delivery makes.
const maxRestores = 256

// String describes the paused keys. It omits the name of a key, because members log it.
func (r RunningRestore) String() string {
	types := plural.List(r.Types, ", ")
	switch {
	case r.Prefix != "":
		return "the keys with one prefix in " + RunningRestore{Types: r.Types}.String()
	case len(r.Types) == 0:
		return "all types"
	case len(r.Types) > 1:
		return "the types " + types
	case r.Key != "":
		return "one key of the type " + types
	}
	return "the type " + types
}

// HasSameKeys reports whether r and o pause the same keys.
func (r RunningRestore) HasSameKeys(o RunningRestore) bool {
	return slices.Equal(r.Types, o.Types) && r.Key == o.Key && r.Prefix == o.Prefix
}

// HasRestore reports whether the restore with the given ID has its pause.
func (d *Delivery) HasRestore(id string) bool {
	return slices.ContainsFunc(d.Restores, func(r RunningRestore) bool { return r.ID == id })
}

// HasPause reports whether an operator or a restore has paused delivery for any key.
func (d *Delivery) HasPause() bool { return d.Paused || len(d.Restores) > 0 }

// AwaitsRestore reports whether a new cluster is being restored from a whole snapshot.
func (d *Delivery) AwaitsRestore() bool {
	return slices.ContainsFunc(d.Restores, func(r RunningRestore) bool { return r.Continues != "" })
}

// IsNew reports whether no restored work can have run in the cluster. Once a pause has ended, any may have, unless the
// pause of the first whole restore still holds it back.
func (d *Delivery) IsNew() bool { return d.Resumed == 0 || d.AwaitsRestore() }

// MixesSnapshots reports whether r would end the pause of a new cluster that has some keys of another snapshot. Their
// work would go on, although r may bring its effects.
func (d *Delivery) MixesSnapshots(r RunningRestore) bool {
	return slices.ContainsFunc(d.Restores, func(o RunningRestore) bool {
		return o.Continues != "" && o.Continues != r.Continues && o.HasSameKeys(r)
	})
}

// beginRestore adds the pause of a restore. It replaces one for the same keys, so that the repeat of an
// interrupted restore ends that pause too.
func (p *draft) beginRestore(r RunningRestore, at int64) Result {
	d := &p.Delivery
	others := slices.DeleteFunc(slices.Clone(d.Restores), r.HasSameKeys)
	switch {
	case r.ID == "" || len(r.ID) > maxRunningID:
		return invalid("the restore ID is %d bytes; 1 to %d are allowed", len(r.ID), maxRunningID)
	case r.Key != "" && len(r.Types) != 1:
		return invalid("the restore of a key names %d types; name one", len(r.Types))
	case r.Prefix != "" && (r.Key != "" || len(r.Types) == 0):
		return invalid("the restore of a prefix names a key, or no type")
	case len(others) >= maxRestores:
		return invalid("%d restores are running or were interrupted; finish some first", len(others))
	case len(r.Continues) > maxRunningID || slices.ContainsFunc(r.Origins, func(id string) bool { return len(id) > maxRunningID }):
		return invalid("the ID of a snapshot or of its cluster exceeds %d bytes", maxRunningID)
	case r.Continues != "" && !d.IsNew() || d.MixesSnapshots(r): // it was planned with an older placement
		return invalid("another restore or pause has come first, so the cluster is no longer new")
	case len(r.NewTypes) > maxTypes:
		return invalid("a restore registers %d types; at most %d are allowed", len(r.NewTypes), maxTypes)
	}
	var types []Type
	for _, name := range slices.Sorted(maps.Keys(r.NewTypes)) {
		n := r.NewTypes[name]
		if name == "" || n < Pinned || n > ring.MaxReplicas {
			return invalid("a restore registers the type %.64q with %d replicas", name, n)
		}
		types = append(types, Type{Name: name, Replicas: n})
	}
	p.declareTypes(types) // each command for delivery raises the version
	r.NewTypes = nil
	for _, id := range r.Origins {
		if id != p.ClusterID && !slices.Contains(d.Origins, id) {
			d.Origins = append(slices.Clip(d.Origins[max(len(d.Origins)+1-maxOrigins, 0):]), id)
		}
	}
	r.Origins = nil
	if r.IsForeign {
		d.Adopted = max(at, d.Adopted+1)
	}
	r.Began = at
	d.Restores = append(others, r)
	return Result{}
}

// View returns the engine's view of d.
func (d *Delivery) View() view.Delivery {
	v := view.Delivery{Paused: d.Paused, Resumed: d.Resumed, ImportsUntil: d.ImportsUntil}
	for _, s := range d.Snapshots {
		v.Snapshots = append(v.Snapshots, s.Version)
	}
	for _, r := range d.Restores {
		v.Paused = v.Paused || len(r.Types) == 0
		for _, typ := range r.Types {
			v.PausedKeys = append(v.PausedKeys, view.PausedKeys{Type: typ, Name: r.Key, Prefix: r.Prefix})
		}
	}
	return v
}
