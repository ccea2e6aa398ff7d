package workflow

import (
	"reflect"
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/upgrade"
)

// This file keeps a program from acting on a result without a field that another program has set.
//
// A program that lacks such a field is either older, or has removed it. So the run waits while
// another member has the field, and continues without it once none has. Members register the fields of
// answers and outputs, but not those of the result of a Step. Such a step records its step.Writer.

var fieldsByType sync.Map // of fieldsOf

// fieldsOf returns what finds the set fields in an encoded value of type t, or in one that t points to.
func fieldsOf(t reflect.Type) *codec.Message {
	m, ok := fieldsByType.Load(t)
	if !ok {
		m, _ = fieldsByType.LoadOrStore(t, codec.NewMessage(codec.CBOR, t))
	}
	return m.(*codec.Message)
}

// writerOf returns the step.Writer for the result of an attempt.
func (t *turn) writerOf(a *attempt) uint64 {
	if a.fields == nil || !a.fields.HasFields() || t.host.ClusterVersion() < upgrade.ResultWriters {
		return 0
	}
	return t.host.StartNumber()
}

// awaitedField returns the path of a set field that was dropped when encoded was decoded into v, and
// that another member has. It returns "" if there is none. writer is a step.Writer, or 0.
func awaitedField(h *host.Turn, fields *codec.Message, encoded string, v any, writer uint64) string {
	return fields.Dropped([]byte(encoded), v, func(path string) bool {
		return !h.IsStartOfOther(writer) && !h.OthersHaveField(path)
	})
}

// decodeResult decodes the result of the step of r into v, with the codec of the actor type d.
func (x *replay) decodeResult(d *host.Type, r *request, v any) {
	encoded := r.ended.Result.Value
	decode := d.Decode
	if d.Codec == codec.CBOR { // no member registers the result of a Step, or the output of a Child
		decode = codec.DecodeUnregistered
	}
	if err := decode([]byte(encoded), v); err != nil {
		x.pause("the result of step %q: %v; restore its type, or give the step a new name", r.name, err)
	}
	if path := awaitedField(x.host, r.fields, encoded, v, r.ended.Writer); path != "" {
		x.pause("the result of step %q sets the field %.128q, which member %s lacks; finish the rollout, or restore its type",
			r.name, path, x.host.Member())
	}
}

// decodeForCaller decodes an output or an answer that a run has stored into v. The caller gets it
// encoded again, and may have a field that this program lacks.
func (d *definition) decodeForCaller(h *host.Turn, encoded string, v any) error {
	if err := d.typ.Decode([]byte(encoded), v); err != nil {
		return err
	}
	if path := awaitedField(h, fieldsOf(reflect.TypeOf(v)), encoded, v, 0); path != "" {
		return protocol.Errorf(protocol.AppUnavailable,
			"the run has set the field %.128q, which member %s lacks; try again when all members have it", path, h.Member())
	}
	return nil
}
