// Package command encodes the commands of package membership as Raft entries. It is apart from that
// package, because the library for MessagePack imports net.
//
// An entry may be damaged, or come from a newer version. Beyond the checks of package msgpack, it must have no
// unknown fields, all strings must be UTF-8, and all enumerations must have known values.
//
// All functions are safe for concurrent use.
//
// The Go names in this package may change with every version.
package command
