// Package client makes calls to the actors of a Chainmail cluster from programs that are not
// members. A [Client] is an actor.Asker, so every typed method works with it.
//
// The client tracks the cluster's placement, computes the ring itself, and sends each message
// directly to the member that owns the key. It uses the same transport as the members. If the key
// has just moved, the receiving member forwards the message, and the client fetches the newer
// placement. If the owner is unreachable, the client sends through another member.
//
// A write carries a request ID. If its answer is lost because a connection or a member
// failed, the client retries it, and it still takes effect only once. Errors have the classes of
// package rpc, as on a member.
//
// The package imports neither Raft nor a database driver.
package client
