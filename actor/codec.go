package actor

import "chainmail/internal/actors/codec"

// Codec encodes messages and pages. v is always a pointer. The encoding should be deterministic,
// because a page is replicated whenever its bytes change.
type Codec interface {
	Marshal(v any) ([]byte, error)
	Unmarshal(data []byte, v any) error
}

// The codecs for Options. CBOR and JSON refuse values that are nested more than 1,000 levels deep,
// and values that they could not decode again.
var (
	// CBOR is the default (RFC 8949). Fields are named by the tag cbor, or else by the tag json. With
	// the tag options keyasint and toarray, fields of newer schemas may not be preserved. Times are
	// stored in UTC and must lie in the years 0 to 9999. Inside an interface, maps need string keys,
	// and integers are decoded as int64, or as *big.Int if they do not fit.
	CBOR Codec = codec.CBOR
	// JSON uses encoding/json.
	JSON Codec = codec.JSON
	// Protobuf is for values that are proto.Messages. It encodes all others with CBOR.
	Protobuf Codec = codec.Protobuf
	// Binary is for values that implement encoding.BinaryMarshaler and BinaryUnmarshaler. It encodes
	// all others with CBOR.
	Binary Codec = codec.Binary
)
