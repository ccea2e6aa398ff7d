package calls

import (
	"context"
	"maps"
	"slices"

	"chainmail/internal/binenc"
)

// Metadata are the name/value pairs that travel with a message besides its body. A context holds
// outgoing metadata, which is sent with calls, separately from incoming metadata, which arrived with
// the message being handled. So a handler's own calls carry only the metadata that it adds.
//
// The encoding is a string of alternating names and values, sorted by name, each prefixed with its
// length as a varint. It is decoded only if a handler asks for it.

type (
	sentKey     struct{}
	receivedKey struct{}
)

// SentMetadata and ReceivedMetadata are the context keys of the encoded outgoing and incoming metadata.
var (
	SentMetadata     any = sentKey{}
	ReceivedMetadata any = receivedKey{}
)

// MetadataOf returns the encoded name-value pairs that travel with a call (see actor.WithMetadata),
// or "". The context key is SentMetadata or ReceivedMetadata.
func MetadataOf(ctx context.Context, key any) string {
	s, _ := ctx.Value(key).(string)
	return s
}

// AppendMetadata appends the encoding of pairs to dst.
func AppendMetadata(dst []byte, pairs map[string]string) []byte {
	for _, name := range slices.Sorted(maps.Keys(pairs)) {
		dst = binenc.Append(binenc.Append(dst, name), pairs[name])
	}
	return dst
}

// isWholeMetadata reports whether s is an encoding of metadata.
func isWholeMetadata(s string) bool {
	r := binenc.NewReader([]byte(s))
	for r.More() {
		r.Bytes()
		r.Bytes()
	}
	return r.Whole()
}

// ParseMetadata decodes metadata, and returns nil if there is none. Caller.Validate refuses a call
// whose metadata is malformed. For such input, ParseMetadata returns the pairs before the error.
func ParseMetadata(s string) (out map[string]string) {
	for r := binenc.NewReader([]byte(s)); r.More(); {
		name, value := r.Text(), r.Text()
		if r.Bad() {
			break
		}
		if out == nil {
			out = map[string]string{}
		}
		out[name] = value
	}
	return out
}
