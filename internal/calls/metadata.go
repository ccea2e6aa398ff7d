package calls

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
)

// Metadata are the name/value pairs that travel with a message besides its body. A context holds outgoing metadata, which is sent with calls,
// separately from incoming metadata, which arrived with the message being handled. So a handler's
// own calls carry only the metadata that it adds.
//
// The encoding is a string of alternating names and values, sorted by name, each prefixed with its
// length as a varint. It is decoded only if a handler asks for it.

type (
	sentKey     struct{}
	receivedKey struct{}
)

// Sent and ReceivedMetadata are the context keys of the encoded outgoing and incoming metadata.
var (
	SentMetadata     any = sentKey{}
	ReceivedMetadata any = receivedKey{}
)

// MetadataOf returns the encoded metadata of a call, such as its trace context, from ctx. key is SentMetadata or
// Received. The result is empty if ctx has none.
func MetadataOf(ctx context.Context, key any) string {
	s, _ := ctx.Value(key).(string)
	return s
}

// AppendMetadata appends the encoding of pairs to dst.
func AppendMetadata(dst []byte, pairs map[string]string) []byte {
	for _, name := range slices.Sorted(maps.Keys(pairs)) {
		for _, s := range [...]string{name, pairs[name]} {
			dst = append(binary.AppendUvarint(dst, uint64(len(s))), s...)
		}
	}
	return dst
}

// ParseMetadata decodes metadata, and returns nil if there is none. The input is untrusted: if it is
// malformed, ParseMetadata returns the pairs before the error.
func ParseMetadata(s string) map[string]string {
	var out map[string]string
	next := func() (word string, ok bool) {
		n, width := binary.Uvarint([]byte(s[:min(len(s), binary.MaxVarintLen64)]))
		if width <= 0 || n > uint64(len(s)-width) {
			return "", false
		}
		word, s = s[width:width+int(n)], s[width+int(n):]
		return word, true
	}
	for s != "" {
		name, ok := next()
		value, also := next()
		if !ok || !also {
			break
		}
		if out == nil {
			out = map[string]string{}
		}
		out[name] = value
	}
	return out
}
