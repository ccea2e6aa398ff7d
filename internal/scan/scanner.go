package scan

import (
	"context"
	"fmt"
	"sync"
	"time"

	"chainmail/coordinator"
	"chainmail/engine"
	"chainmail/engine/store"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
)

// requestTimeout is how long the first attempt waits for a member.
const requestTimeout = time.Second

// Scanner reads the copies of all members, and answers the Scanners of the others.
type Scanner struct {
	Config
	unresponsive sync.Map // ID of a member that did not answer List -> time until which List may skip it
	large        largeCopies
	listings     func() chan struct{} // returns the semaphore for clients' listings, sized at its first use
}

// Config holds the parts of a member that a Scanner uses.
type Config struct {
	ID     string
	Log    *coordinator.Coordinator
	Engine *engine.Engine
	Store  *store.Store
	Member Member
	Caller *calls.Caller // has the limits and the types of this program
	Host   *host.Host    // decodes dead letters
}

// Member sends a request to the Scanner of another member. Package member implements it.
type Member interface {
	RequestMember(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error)
}

// New returns a member's Scanner.
func New(c Config) *Scanner {
	r := &Scanner{Config: c}
	r.listings = sync.OnceValue(func() chan struct{} {
		return make(chan struct{}, max(r.Caller.Limits().QueuedBytes/calls.MaxPageBytes, 1))
	})
	return r
}

// Kinds of the requests between Scanners.
const (
	FirstKind uint8 = 0x58

	kindCopies = FirstKind + iota - 1 // see list.go
	kindCopy                          // see settle.go
	kindSums                          // see buckets.go
	kindRanges                        // see buckets.go
)

// request sends a request to a member. If that is this member, it answers the request directly.
func (r *Scanner) request(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) {
	if member == r.ID {
		return r.Answer(ctx, kind, payload)
	}
	return r.Member.RequestMember(ctx, member, kind, payload)
}

// Answer answers a request from the Scanner of any member, including this one.
func (r *Scanner) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	switch kind {
	case kindCopies:
		return r.localCopies(ctx, payload)
	case kindCopy:
		return r.localCopy(ctx, payload)
	case kindSums:
		return r.localSums(ctx, payload)
	case kindRanges:
		return r.localRanges(ctx, payload)
	}
	return nil, fmt.Errorf("request of kind %d is not known; do the members run the same version?", kind)
}
