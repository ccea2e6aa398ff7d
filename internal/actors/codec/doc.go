// Package codec encodes the messages and states of actors, and decides by reflection whether a Go
// type survives that without loss. It knows nothing about actors, pages or members. Package actor
// exports the codecs and documents their rules.
//
// The files are:
//
//	codec.go            CBOR, JSON, Protobuf and Binary; the wrapper for an application's codec
//	typecheck.go        finds types that a codec cannot encode, or cannot decode again
//	lostfields.go       finds fields that would silently become zero
//	depth.go            checks values with interfaces or recursive types each time they are encoded
//	unknownfields.go    preserves fields that only a newer program knows, and detects renamed ones
//	json.go             JSON for people, and for callers that are not Go programs
//	fields.go           questions about Go types that depend on no codec
//
// The encodings are stored and sent, so their bytes must never change. Every function that takes a
// Codec requires a result of [Owned]. Everything is safe for concurrent use.
package codec
