// Package msgpack encodes the requests between members, and Raft entries, with hashicorp/go-msgpack.
//
// A struct is a map from field names to values. The names and omitempty come from the json tags.
// Other options, such as omitzero, have no effect. Enumerations are numbers.
//
// Input may be garbage. Before anything is allocated, it must be exactly one complete value within
// the limits on depth, lengths and the number of values.
//
// All functions are safe for concurrent use.
package msgpack
