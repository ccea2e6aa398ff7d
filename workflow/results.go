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

// fieldsOf returns what finds the set fields in the encoding of the value that v points to. c must be built in.
func fieldsOf(c codec.Codec, v any) *codec.Message {
	key := [2]any{c, reflect.TypeOf(v)}
	m, ok := fieldsByType.Load(key)
	if !ok {
		m, _ = fieldsByType.LoadOrStore(key, codec.NewMessage(c, reflect.TypeOf(v).Elem()))
	}
	return m.(*codec.Message)
}

// decodeValue decodes a stored value into v, with the codec of the actor type d. It fails if that drops a set field.
func decodeValue(d *host.Type, encoded string, v any) error {
	if err := d.Decode([]byte(encoded), v); err != nil || codec.Base(d.Codec) == nil {
		return err
	}
	isRetired := func(string) bool { return false } // unlike nil, it lets Protobuf drop a reserved number
	if path := fieldsOf(d.Codec, v).Dropped([]byte(encoded), v, isRetired); path != "" {
		return protocol.Errorf(protocol.AppUnavailable, "the value sets the field %.128q, which this member lacks", path)
	}
	return nil
}
