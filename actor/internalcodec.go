package actor

import "github.com/hashicorp/go-msgpack/v2/codec"

// internalHandle encodes reminders and stream chunks with MessagePack, regardless of the codec of
// their actor type. That is safe because they are flat structs. States do not use go-msgpack,
// because the structs in a map that it decodes can alias each other.
var internalHandle = &codec.MsgpackHandle{WriteExt: true}

func marshalInternal[T chunk | reminder](v *T) (b []byte) {
	codec.NewEncoderBytes(&b, internalHandle).MustEncode(v)
	return b
}

func unmarshalInternal[T chunk | reminder](b []byte, v *T) error {
	return codec.NewDecoderBytes(b, internalHandle).Decode(v)
}
