package calls

import (
	"github.com/hashicorp/go-msgpack/v2/codec"

	"chainmail/engine/core"
)

// The internal methods that carry the chunks of streams. Clients may send these, unlike the engine's
// own methods, whose names also begin with "@".
const (
	NextMethod = "@next" // asks for the next chunk of a stream that the actor sends
	PushMethod = "@push" // delivers the next chunk of a stream that the actor receives
)

// IsStream reports whether method carries a chunk of a stream.
func IsStream(method string) bool { return method == NextMethod || method == PushMethod }

// Chunk is one message of a stream between a caller and an actor: a batch of elements, or the end
// of the stream.
type Chunk struct {
	ID    string
	Seq   uint64 `codec:",omitempty"` // sequence number from 1, so that a retry gets the same answer; 0: unnumbered
	Items [][]byte
	End   bool   // this is the last chunk
	Err   string // error that ended the stream
	Code  uint16
	Name  string // name of the method, in the caller's first chunk
	Body  []byte // answer at the end of a stream that the actor receives
}

// ParseChunk decodes a Chunk that Pack has encoded.
func ParseChunk(b []byte) (c Chunk, err error) {
	if err := Unpack(b, &c); err != nil {
		return c, core.Errorf(core.AppBadBody, "cannot decode %d bytes as a part of a stream: %v", len(b), err)
	}
	return c, nil
}

var msgpack = &codec.MsgpackHandle{WriteExt: true}

// Pack encodes a flat struct of the runtime, such as a Chunk or a reminder, with MessagePack. States
// do not use go-msgpack, because the structs in a map that it decodes can alias each other.
func Pack(v any) (b []byte) {
	codec.NewEncoderBytes(&b, msgpack).MustEncode(v)
	return b
}

// Unpack decodes the result of Pack into the struct that v points to.
func Unpack(b []byte, v any) error { return codec.NewDecoderBytes(b, msgpack).Decode(v) }
