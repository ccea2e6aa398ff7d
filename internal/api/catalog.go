package api

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/transfer"
)

// catalog looks up the actor types of a member, both the built-in ones and those of the application.
// It is immutable.
type catalog struct {
	node   *chainmail.Node
	custom map[string]*host.Type // all types except kv and counter, by name
}

func newCatalog(node *chainmail.Node) *catalog {
	c := &catalog{node, map[string]*host.Type{}}
	for _, t := range member.Of(node).Host.Types() {
		c.custom[t.Name] = t
	}
	return c
}

func (c *catalog) has(typ string) bool { return methods[typ] != nil || c.custom[typ] != nil }

// isAbandoned reports whether keys of a type may be stored although no member has it any more.
func (c *catalog) isAbandoned(typ string) bool { return !c.has(typ) && c.placement().IsAbandoned(typ) }

func (c *catalog) placement() *membership.Placement { return coordinator.Of(c.node).Placement() }

func (c *catalog) customTypes() []*host.Type { return slices.Collect(maps.Values(c.custom)) }

// reads reports whether the named method of an actor type is read-only. It is false for an unknown
// method.
func (c *catalog) reads(typ, name string) bool {
	if t := c.custom[typ]; t != nil {
		return t.Method(name) != nil && t.Method(name).ReadOnly
	}
	return methods[typ][name].reads
}

// method looks up an actor method for a call over HTTP, and fails if there is none that can be
// called that way. For a method of the built-in types kv and counter, it returns nil, nil.
func (c *catalog) method(typ, name string) (*host.Method, error) {
	if t := c.custom[typ]; t != nil {
		if m := t.Method(name); m != nil {
			return m, nil
		}
		return nil, c.missing(typ, name, problem("rejected", "%v", t.NoMethod(name)))
	}
	if methods[typ] == nil {
		return nil, c.missing(typ, name, c.unknownType(typ))
	}
	if _, ok := methods[typ][name]; !ok {
		return nil, problem("rejected", "type %s has no method %q", typ, name)
	}
	return nil, nil
}

// missing chooses the error for a call of an actor method that this member's binary lacks. If
// other members have the method, this one is only not upgraded yet, so the error is a retryable
// "unavailable". Otherwise it is the error passed in.
func (c *catalog) missing(typ, name string, unknown error) error {
	ids := c.placement().Knowing(typ, name)
	if len(ids) == 0 || slices.Contains(ids, c.node.ID()) { // a member also lists its indexes as methods
		return unknown
	}
	missing := membership.Missing{Member: c.node.ID(), Type: typ, Method: name, Others: ids}
	return problem("unavailable", "%s: ask there, or start %s with the same program", missing, c.node.ID())
}

func (c *catalog) unknownType(typ string) error {
	return problem("rejected", "type %q is unknown on member %s; it knows %s", typ, c.node.ID(), strings.Join(c.typeNames(), ", "))
}

func (c *catalog) typeNames() []string {
	return slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(methods)), maps.Keys(c.custom))))
}

// fields returns the names and container kinds of the visible fields of each custom type.
func (c *catalog) fields() map[string][]StateField {
	out := map[string][]StateField{}
	for name, t := range c.custom {
		fields, _ := t.ShowFields(nil) // only a stored state can have a newer schema
		out[name] = mapSlice(fields, func(f host.ShownField) StateField {
			return StateField{Name: f.Name, Container: f.Container}
		})
	}
	return out
}

// itemValue returns the state of a key as JSON.
func (c *catalog) itemValue(typ string, pages map[string][]byte, detail host.Detail) (json.RawMessage, error) {
	if t := c.custom[typ]; t != nil {
		return t.ShowState(t.AsOwnVersion(c.placement(), pages), detail)
	}
	if c.isAbandoned(typ) {
		return nil, problem("rejected", "no member has type %s any more", typ)
	}
	if !c.has(typ) {
		return nil, c.unknownType(typ)
	}
	return transfer.BuiltinState(typ, pages)
}

// detailParam returns how much of each container r asks for.
func detailParam(r *http.Request) host.Detail {
	if boolParam(r, entriesParameter.name, true) {
		return host.WithEntries
	}
	return host.WithoutEntries
}

// page converts one page of a listing to its JSON form.
func (c *catalog) page(typ string, p raw.ListPage, detail host.Detail) Page {
	t, out, size := c.custom[typ], Page{Items: []Item{}, More: p.More}, 0
	for _, it := range p.Items {
		if size > calls.MaxPageBytes { // the JSON of a sparse blob is far larger than its pages
			out.More = true
			break
		}
		x := Item{Name: MakeName(it.Key), Member: it.Member, Stamp: it.Stamp, Value: json.RawMessage("null")}
		if t != nil && t.IsOld(it.Pages) {
			x.Old = true
		} else if t != nil && t.IsNewer(t.AsOwnVersion(c.placement(), it.Pages)) {
			x.Newer = true
		} else if value, err := c.itemValue(typ, it.Pages, detail); err != nil {
			x.Error = err.Error() // the operator must be able to find this key, and to list those after it
		} else {
			x.Value = value
		}
		out.Items = append(out.Items, x)
		size += len(x.Value)
	}
	return out
}
