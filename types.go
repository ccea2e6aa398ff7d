package chainmail

import (
	"cmp"
	"slices"

	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/engine/kinds"
)

// Types returns the actor types of Config.Types, without the built-in types kv and counter.
func (n *Node) Types() []actor.Registered { return n.cfg.Types }

// Actors returns the host that runs this member's actors. Package actor uses it for the fast path
// of local reads, which bypasses the engine.
func (n *Node) Actors() *actor.Host { return n.host }

// typesOf describes the built-in types and the given ones for the Raft log, sorted by name.
func typesOf(types []actor.Registered) []membership.Type {
	var out []membership.Type
	for name := range kinds.Builtin() {
		out = append(out, membership.Type{Name: name})
	}
	for _, t := range types {
		s := actor.SettingsOf(t)
		x := membership.Type{Name: actor.NameOf(t), Replicas: s.Replicas, Methods: append(actor.SchemaVersions(t), actor.AllMethods(t)...)}
		if s.Pinned {
			x.Replicas = membership.Pinned
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b membership.Type) int { return cmp.Compare(a.Name, b.Name) })
	return out
}
