// Package metadata encodes the name/value pairs that travel with a message besides its body, and
// carries them in contexts. A context holds outgoing metadata, which is sent with calls,
// separately from incoming metadata, which arrived with the message being handled. So a handler's
// own calls carry only the metadata that it adds.
//
// The encoding is a string of alternating names and values, sorted by name, each prefixed with its
// length as a varint. It is decoded only if a handler asks for it.
package metadata

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
)

type (
	sentKey     struct{}
	receivedKey struct{}
)

// Sent and Received are the context keys of the encoded outgoing and incoming metadata.
var (
	Sent     any = sentKey{}
	Received any = receivedKey{}
)

// Of returns the encoded metadata of a call, such as its trace context, from ctx. key is Sent or
// Received. The result is empty if ctx has none.
func Of(ctx context.Context, key any) string {
	s, _ := ctx.Value(key).(string)
	return s
}

// Append appends the encoding of pairs to dst.
func Append(dst []byte, pairs map[string]string) []byte {
	for _, name := range slices.Sorted(maps.Keys(pairs)) {
		for _, s := range [...]string{name, pairs[name]} {
			dst = append(binary.AppendUvarint(dst, uint64(len(s))), s...)
		}
	}
	return dst
}

// Parse decodes metadata, and returns nil if there is none. The input is untrusted: if it is
// malformed, Parse returns the pairs before the error.
func Parse(s string) map[string]string {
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
