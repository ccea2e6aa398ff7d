// Package msgpack encodes the coordinator's requests and Raft entries as MessagePack, with
// hashicorp/go-msgpack. It is apart from package membership, because that library imports net.
//
// A struct is a map from field names to values. The names and omitempty come from the json tags.
// Other options, such as omitzero, have no effect. Enumerations are numbers.
//
// Input may be hostile. Before anything is allocated, it must be exactly one complete value within
// the limits on depth, lengths and the number of values. Afterwards, all strings must be UTF-8, and
// all enumerations must have known values.
//
// Do not use maps of structs: the structs in a map that go-msgpack decodes can alias each other.
// Decoding refuses maps with other values than strings and ints.
//
// All functions are safe for concurrent use.
//
// This package may change with every version.
package msgpack
