// Package chainmail runs replicated, stateful actors, each with a key. They stay available and lose
// no state while the members of the cluster change.
//
// A Node is one member. It connects three parts: the Raft log that decides who the members are
// (package coordinator), the engine that replicates and moves state (package engine), and the
// transport between members (package transport).
//
//	node, err := chainmail.Start(ctx, chainmail.Config{Dev: true}) // one member, in memory
//	if err != nil {
//		return err
//	}
//	defer node.Close()
//	sum, err := node.Counter().Add(ctx, "visits", 1) // replicated, linearizable
//	_, err = node.KV().Put(ctx, "greeting", []byte("hello"))
//
// Calls can be made at any member. Each message goes to the owner of its key. A write is answered
// once a majority of the key's replicas has the new state. Package actor defines an application's own
// actor types, and package rpc has the options and the error classes of calls.
//
// [Node.JoinRing] and [Node.Leave] add and remove this member, and [Coordinator] makes any other
// membership change. Copies and ownership then move range by range while calls continue to be served.
// [Admin] shows what the cluster is doing, and repairs it after a loss.
//
// A Node may be used from any goroutine. Close may be called at any time and returns within 5
// seconds, or after 10 seconds with an error if a disk hangs.
package chainmail
