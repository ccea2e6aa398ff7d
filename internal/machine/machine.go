// Package machine lets tests replace what a member gets from its machine: the network, the clock,
// the disk and the memory. chainmail.Config holds these replacements, but does not export them.
//
//	machine.Of(&cfg).Clock = skewed
package machine

import (
	"context"
	"net"
	"time"
)

// Machine holds the replacements for one member. Its zero value is the real machine.
type Machine struct {
	Network Network // default: TCP
	Clock   Clock   // default: time.Now
	Disk    Disk    // default: writes are made directly
	Memory  Memory  // default: the memory of the process, and chainmail.Limits.Memory

	// RaftCommitTimeout is coordinator.Raft.CommitTimeout. Tests in virtual time raise it, because
	// fewer messages are faster to simulate.
	RaftCommitTimeout time.Duration
	// Supports has the cluster versions that the member claims to support. Tests lower it to keep a
	// new cluster at an earlier version. Default: upgrade.Supported.
	Supports struct{ Oldest, Newest int }
}

// Handle holds a Machine. A public struct embeds it under an unexported alias.
type Handle struct{ m Machine }

func (h *Handle) machine() *Machine { return &h.m }

// Of returns the Machine of a *chainmail.Config, for reading and writing.
func Of(config interface{ machine() *Machine }) *Machine { return config.machine() }

// Network opens the connections that carry all traffic between members. Addresses are host:port,
// and Dial has to look up their names.
type Network interface {
	Listen(ctx context.Context, addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// Clock is the clock on which a member measures its deadlines and leases. It may be skewed and may
// drift, but it must not go backwards.
//
// It is also the member's wall clock, unless it has a method Wall() time.Time. That time may jump.
// Reminders, TTLs and workflows go by the wall clocks of the majority; see member.Clock.
type Clock interface{ Now() time.Time }

// Disk wraps the durable writes of a member, to delay or fail them. file is "raft" for the Raft log, and
// "copies" for the store of copies. A batch of copies has a second half, "sync", which waits until it is
// durable. The next batch may begin meanwhile. Write calls write at most once. If it returns an
// error, the member stops. It must be safe for concurrent use.
//
// If it also has a method Space() (free, capacity uint64), the member takes these numbers of bytes
// instead of those of the file system of its data directory. If it is a vfs.FS of Pebble, it holds the copies.
type Disk interface {
	Write(file string, write func() error) error
}

// Memory reports the memory usage of the process and its limit, in bytes. A limit of 0 means none.
// The member calls Usage ten times a second, and refuses new calls while usage is 90% of the limit
// or more.
type Memory interface{ Usage() (used, limit uint64) }
