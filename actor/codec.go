package actor

import "chainmail/internal/actors/codec"

// Codec encodes messages and pages. v is always a pointer. The encoding should be deterministic,
// because a page is replicated whenever its bytes change.
//
// Each message and each changed field is decoded again, to find what a custom codec loses, such as the zone of a
// time. That is kept too, if the codec can encode a []byte. A field that the codec omits becomes zero.
//
// A custom codec should refuse a message with a field that v lacks, because only the built-in codecs are
// checked for that.
type Codec interface {
	Marshal(v any) ([]byte, error)
	Unmarshal(data []byte, v any) error
}

// The codecs for Options. CBOR and JSON refuse values that are nested more than 1,000 levels deep,
// and values that they could not decode again.
var (
	// CBOR is the default (RFC 8949). Fields are named by the tag cbor, or else by the tag json. With
	// the tag options keyasint and toarray, fields of newer schemas may not be preserved. Times must
	// lie in the years 0 to 9999, and maps inside an interface need string keys.
	CBOR Codec = codec.CBOR
	// JSON uses encoding/json.
	JSON Codec = codec.JSON
	// Protobuf is for values that are proto.Messages. It encodes all others with CBOR.
	Protobuf Codec = codec.Protobuf
	// Binary is for values that implement encoding.BinaryMarshaler and BinaryUnmarshaler. It encodes
	// all others with CBOR.
	Binary Codec = codec.Binary
)
