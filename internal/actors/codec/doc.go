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
//	unknownfields.go    preserves fields that only a newer program knows
//	message.go          finds the set fields of a message, whichever program has encoded it
//	messagejson.go      the same for JSON with fields that this program lacks
//	messagepage.go      encodes a message as a page, so that it keeps what a state keeps
//	outline.go          where the encoding of a type has fields, and which of them are set
//	syntax.go           takes CBOR and JSON apart without decoding them
//	json.go             JSON for people, and for callers that are not Go programs
//	jsonreader.go       reads their JSON without changing it
//	goversions.go       reads or refuses the types whose JSON depends on the version of Go
//	size.go             finds the memory that decoding would take
//	fields.go           questions about Go types that depend on no codec
//
// These keep a state the same in memory as in its pages:
//
//	page.go                  encodes and decodes one page; begin here
//	layout.go                what a codec may lose of a Go type
//	annotation.go            what a page stores beside its codec's bytes, and how that is applied
//	header.go                the place of an annotation in its page
//	annotate.go              finds the annotation of a value, or refuses the value
//	zone.go, typenames.go    the names of time zones; of the types of values in interfaces
//	scan.go, aliases.go      detect changes in memory; find parts that share memory
//	rewrite.go               changes a value in memory to what its page has
//
// The encodings are stored and sent, so their bytes must never change. Every function that takes a
// Codec requires a result of [Owned]. Everything is safe for concurrent use.
package codec
