package simtest

import (
	"reflect"

	"chainmail/admin"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	oldcore "chainmail/integration/internal/simtest/older/core"
	oldprotocol "chainmail/integration/internal/simtest/older/protocol"
	oldupgrade "chainmail/integration/internal/simtest/older/upgrade"
	oldwire "chainmail/integration/internal/simtest/older/wire"
)

// This file lets the simulator run the core of an older build, see TestUpgrades. Messages pass between
// the builds as bytes, through the encoder of one and the parser of the other. All other values are
// copied by the names of their fields.

func init() {
	older.supports = admin.Versions(oldupgrade.Supported())
	older.build = func(cfg core.Config, shards int, now protocol.Time, storage protocol.Storage, saved protocol.Saved) (all []program) {
		cores := oldcore.NewShards(as[oldcore.Config](cfg), shards, oldprotocol.Time(now), oldStorage{storage},
			as[oldprotocol.Saved](saved))
		for _, c := range cores {
			all = append(all, oldCore{c})
		}
		return all
	}
}

// counterparts maps the inputs of this build to those of the older one, and its effects to those of this
// one. withOlder adds a call of pair for each that the older build has.
var counterparts = map[reflect.Type]reflect.Type{}

func pair[From, To any]() { counterparts[reflect.TypeFor[From]()] = reflect.TypeFor[To]() }

// oldStorage lets the older build read the store of this one.
type oldStorage struct{ protocol.Storage }

func (s oldStorage) Get(k oldprotocol.Key) (oldprotocol.StoredCopy, error) {
	stored, err := s.Storage.Get(protocol.Key(k))
	return as[oldprotocol.StoredCopy](stored), err
}

func (s oldStorage) Scan(shard int, x oldprotocol.Index, from oldprotocol.Position, to uint64, visit func(*oldprotocol.Entry) bool) error {
	return s.Storage.Scan(shard, protocol.Index(x), as[protocol.Position](from), to, func(e *protocol.Entry) bool {
		return visit(&oldprotocol.Entry{Position: as[oldprotocol.Position](e.Position), Meta: as[oldprotocol.CopyMeta](e.Meta),
			Changed: oldprotocol.Uptime(e.Changed), Large: e.Large, Copy: oldPages{e.Copy}})
	})
}

func (s oldStorage) ScanBackward(shard int, x oldprotocol.Index, from, before oldprotocol.Position,
	visit func(oldprotocol.Position) bool) error {
	return s.Storage.ScanBackward(shard, protocol.Index(x), as[protocol.Position](from), as[protocol.Position](before),
		func(p protocol.Position) bool { return visit(as[oldprotocol.Position](p)) })
}

type oldPages struct{ protocol.PageReader }

func (p oldPages) ReadPages() ([]oldprotocol.Page, error) {
	pages, err := p.PageReader.ReadPages()
	return as[[]oldprotocol.Page](pages), err
}

type oldCore struct{ *oldcore.Core }

func (c oldCore) Step(now protocol.Time, in core.Input, out []core.Effect) []core.Effect {
	return append(out, as[[]core.Effect](c.Core.Step(oldprotocol.Time(now), as[oldcore.Input](in), nil))...)
}

func (c oldCore) Placement() *protocol.Placement { return as[*protocol.Placement](c.Core.Placement()) }
func (c oldCore) Stats() core.Stats              { return as[core.Stats](c.Core.Stats()) }
func (c oldCore) Snapshot() []protocol.StoredCopy {
	return as[[]protocol.StoredCopy](c.Core.Snapshot())
}

func (c oldCore) Explain(k protocol.Key) core.Explanation {
	return as[core.Explanation](c.Core.Explain(oldprotocol.Key(k)))
}

func (c oldCore) Progress() (step, refill core.FillProgress) {
	a, b := c.Core.Progress()
	return as[core.FillProgress](a), as[core.FillProgress](b)
}

// as converts a value of one build to the type of the other.
func as[To, From any](from From) (to To) {
	convert(reflect.ValueOf(&to).Elem(), reflect.ValueOf(&from).Elem())
	return to
}

func convert(to, from reflect.Value) {
	switch {
	case from.IsZero():
	case from.Kind() == reflect.Interface && from.Type() != to.Type(): // an input or an effect
		kind := from.Elem().Type().Elem()
		if counterparts[kind] == nil {
			panic("the older build has no " + kind.Name())
		}
		to.Set(reflect.New(counterparts[kind]))
		convert(to.Elem().Elem(), from.Elem().Elem())
	case from.CanConvert(to.Type()):
		to.Set(from.Convert(to.Type()))
	case from.Kind() == reflect.Pointer:
		to.Set(reflect.New(to.Type().Elem()))
		convert(to.Elem(), from.Elem())
	case from.Kind() == reflect.Slice:
		to.Set(reflect.MakeSlice(to.Type(), from.Len(), from.Len()))
		for i := range from.Len() {
			convert(to.Index(i), from.Index(i))
		}
	case from.Kind() == reflect.Map:
		to.Set(reflect.MakeMap(to.Type()))
		for k, v := range from.Seq2() {
			x := reflect.New(to.Type().Elem()).Elem()
			convert(x, v)
			to.SetMapIndex(k, x)
		}
	default:
		convertStruct(to, from)
	}
}

func convertStruct(to, from reflect.Value) {
	switch x := from.Interface().(type) {
	case protocol.Message:
		to.Set(only(oldwire.Parse(nil, wire.Append(nil, []protocol.Message{x}, 0), 0)))
	case oldprotocol.Message:
		to.Set(only(wire.Parse(nil, oldwire.Append(nil, []oldprotocol.Message{x}, 0), 0)))
	case oldprotocol.Pages:
		to.Set(reflect.ValueOf(protocol.NewPages(as[[]protocol.Page](x.All()))))
	default:
		for field, v := range from.Fields() {
			if f := to.FieldByName(field.Name); f.CanSet() {
				convert(f, v)
			}
		}
	}
}

func only[T any](messages []T, err error) reflect.Value {
	if err != nil {
		panic(err)
	}
	return reflect.ValueOf(messages[0])
}
