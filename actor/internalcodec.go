package actor

import "github.com/hashicorp/go-msgpack/v2/codec"

// Reminders and the chunks of streams are encoded with MessagePack, whatever the codec of their
// actor type is. They are flat structs. States do not use go-msgpack, because it lets the structs in
// a decoded map share memory.
var internalHandle = &codec.MsgpackHandle{WriteExt: true}

func marshalInternal[T chunk | reminder](v *T) (b []byte) {
	codec.NewEncoderBytes(&b, internalHandle).MustEncode(v)
	return b
}

func unmarshalInternal[T chunk | reminder](b []byte, v *T) error {
	return codec.NewDecoderBytes(b, internalHandle).Decode(v)
}
