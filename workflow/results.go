package workflow

import (
	"reflect"
	"sync"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
)

// This file keeps a program from acting on a result without a field that another program has set.
//
// A program that lacks such a field may have removed it, or may be a rollback. The two look the same, so
// the run waits until its owner has the field.

var fieldsByType sync.Map // of fieldsOf

// fieldsOf returns what finds the set fields in an encoded value of type t, or in one that t points to.
func fieldsOf(t reflect.Type) *codec.Message {
	m, ok := fieldsByType.Load(t)
	if !ok {
		m, _ = fieldsByType.LoadOrStore(t, codec.NewMessage(codec.CBOR, t))
	}
	return m.(*codec.Message)
}

// decodeResult decodes the result of the step of r into v, with the codec of the actor type d.
func (x *replay) decodeResult(d *host.Type, r *request, v any) {
	encoded := []byte(r.ended.Result.Value)
	if err := d.Decode(encoded, v); err != nil {
		x.pause("the result of step %q: %v; restore its type", r.name, err)
	}
	isRetired := func(string) bool { return false } // unlike nil, it lets Protobuf drop a reserved number
	if path := r.fields.Dropped(encoded, v, isRetired); path != "" {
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
	if path := fieldsOf(reflect.TypeOf(v)).Dropped([]byte(encoded), v, nil); path != "" {
		return protocol.Errorf(protocol.AppUnavailable,
			"the run has set the field %.128q, which member %s lacks; finish the rollout, or restore its type", path, h.Member())
	}
	return nil
}
