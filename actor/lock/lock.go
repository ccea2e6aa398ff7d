// Package lock is an actor type for locks: leases with fencing tokens. An application adds Type to
// chainmail.Config.Types; the cluster command has it.
//
//	lease, err := lock.Acquire.Ask(ctx, node, "nightly-job", lock.Request{Holder: host, TTL: 30_000})
//
// A member that is short of memory grants no new leases. It still accepts a renewal or a release
// that has no idempotency key.
package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/rpc"
)

// State is the state of a lock: a lease with a fencing token.
type State struct {
	Holder string `page:"Holder"`
	Token  uint64 `page:"Token"` // fencing token of the latest lease; increases with each new one, see actor.Turn.NextToken
	Until  int64  `page:"Until"` // expiry as Unix time in milliseconds, see actor.Now
}

// Request is the request of Acquire. It asks for a lease of TTL milliseconds, or renews the lease
// that Holder already has.
type Request struct {
	Holder string `json:"holder"`
	TTL    int64  `json:"ttl_ms"`
}

// Lease describes a held lock. Left is its remaining time in milliseconds. Token is a fencing
// token: pass it to the resource that the lock protects. The resource must refuse a token that is
// lower than one it has seen, because a holder may not notice in time that its lease has expired.
type Lease struct {
	Holder string `json:"holder"`
	Token  uint64 `json:"token"`
	Left   int64  `json:"left_ms"`
}

// Errors of locks.
var (
	ErrHeld   = errors.New("lock is held")
	ErrNoHold = errors.New("lock is not held by this holder with this token")
	ErrTTL    = errors.New("a lease needs a holder, and must last 1 ms to 24 h")
)

// maxLease is the longest lease of a lock. It prevents a mistyped duration from locking everybody
// out permanently.
const maxLease = 24 * time.Hour

// Type is the actor type "lock". The other variables in this block are its methods.
var (
	Type = actor.NewType(calls.LockType,
		actor.Options[State]{Errors: map[uint16]error{1: ErrHeld, 2: ErrNoHold, 3: ErrTTL}})

	// Acquire takes the lock, or returns ErrHeld. The current holder keeps its token and gets the
	// new duration.
	Acquire = actor.Handle(Type, calls.LockAcquireMethod, acquire)
	// Release frees the lock. It returns ErrNoHold if the lease has expired and somebody else has
	// taken the lock since.
	Release = actor.Handle(Type, calls.LockReleaseMethod, release)
	// Holder returns the current lease. Its Holder is empty if the lock is free.
	Holder = actor.Query(Type, "holder", func(ctx context.Context, l *State, _ actor.None) (Lease, error) {
		return l.lease(actor.Now(ctx)), nil
	})
)

func acquire(ctx context.Context, l *State, w Request) (Lease, error) {
	now := actor.Now(ctx)
	if w.Holder == "" || w.TTL < 1 || w.TTL > maxLease.Milliseconds() {
		return Lease{}, ErrTTL
	}
	left := l.left(now)
	if left > 0 && l.Holder != w.Holder {
		return Lease{}, fmt.Errorf("%w by %s for %d ms more", ErrHeld, l.Holder, left)
	}
	if why := host.Current(ctx).Overloaded(); why != "" && left <= 0 { // a new lease may take more memory
		return Lease{}, fmt.Errorf("%w: %s", rpc.ErrOverloaded, why)
	}
	if turn := actor.Current(ctx); left <= 0 || l.Token < turn.LastToken() { // expired, or restored from a backup
		l.Token = turn.NextToken()
	}
	l.Holder, l.Until = w.Holder, now.UnixMilli()+w.TTL
	return l.lease(now), nil
}

func release(_ context.Context, l *State, h Lease) (actor.None, error) {
	if l.Holder != h.Holder || l.Token != h.Token {
		return actor.None{}, ErrNoHold
	}
	l.Holder = ""
	l.Until = 0
	return actor.None{}, nil
}

func (l *State) left(now time.Time) int64 { return l.Until - now.UnixMilli() }

func (l *State) lease(now time.Time) Lease {
	if l.left(now) <= 0 {
		return Lease{Token: l.Token}
	}
	return Lease{l.Holder, l.Token, l.left(now)}
}
