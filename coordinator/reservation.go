package coordinator

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"
)

// Raft assumes that all founders write the same first entry. It cannot detect two different ones,
// because both have index 1 and term 1. Two concurrent bootstraps with different voters would both
// pass their checks, and leave members that disagree about the quorum. So a bootstrap first
// reserves each founder for its list of voters.

// reservationTTL is how long a reservation lasts. It expires, and is kept only in memory, so that
// an abandoned bootstrap leaves nothing to clean up. A bootstrap may take half of this time, which
// leaves the other half for the first election.
const reservationTTL = 20 * time.Second

// reservation is a lease on this member for one list of voters.
type reservation struct {
	mu      sync.Mutex
	voters  map[string]string
	expires time.Time
}

// reserveFounders reserves each of the voters, or returns ErrSilentVoter. All bootstraps proceed in
// the order of IDs, so one of them gets all its reservations.
func (c *local) reserveFounders(ctx context.Context, voters map[string]string) (err error) {
	for _, id := range sortedKeys(voters) {
		if id == c.cfg.Self.ID {
			err = c.reserve(voters)
		} else {
			_, err = RequestReserve.Call(ctx, c.cfg.Requests.At(voters[id], id), voters)
		}
		if err != nil {
			return fmt.Errorf("%w %s at %s: %v", ErrSilentVoter, id, voters[id], err)
		}
	}
	return nil
}

// reserve reserves this member for a bootstrap with the given voters, or renews that reservation.
func (c *local) reserve(voters map[string]string) error {
	// The sender's check may be older than a bootstrap whose reservation has just expired.
	if s := c.Status(); s.HasState && !maps.Equal(s.voters(), voters) {
		return ErrFormed
	}
	r := &c.reservation
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Now().Before(r.expires) && !maps.Equal(r.voters, voters) {
		return fmt.Errorf("a bootstrap with the voters %q is in progress; try again in %s",
			sortedKeys(r.voters), reservationTTL)
	}
	r.voters = voters
	r.expires = time.Now().Add(reservationTTL)
	return nil
}
