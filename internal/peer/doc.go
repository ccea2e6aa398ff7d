// Package peer declares the requests that members send each other on control connections. The messages of
// replication and handoff are not requests; see package engine/protocol.
//
// A Request names its kind, the types of its query and its answer, and who may send it. Both sides use the
// same declaration, and both values are encoded as MessagePack:
//
//	var readCopy = peer.Request[copyQuery, copyChunk]{Kind: 0x59, Name: "copy", From: peer.Listed}
//
//	readCopy.Handle(mux, scanner.localCopy)
//	chunk, err := readCopy.Call(ctx, member, query)
//
// The kinds are divided among the packages that declare requests:
//
//	0x40  coordinator
//	0x50  internal/status
//	0x58  internal/scan
//	0x60  internal/member
//
// This package neither connects nor retries.
package peer
