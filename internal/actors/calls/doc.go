// Package calls makes calls to actors, for members and for clients. A [Caller] validates each call,
// adds a request ID where needed, retries it, and turns the result into an error whose class
// tells the application what to do. It uses neither Raft nor a store nor the engine.
//
// A message is one protocol.Request from here to its handler, and the answer is one protocol.Result all the
// way back. [Caller.retry] is the only loop that sends a call again. Below it, a [Router] finds the
// owner of the key.
//
// A [Follower] reads one key again and again. Those of one process share a cache, and their long polls.
//
// protocol.go specifies the protocol between clients and members.
package calls
