package store

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"

	"chainmail/engine/protocol"
)

// Owner is the member that a store belongs to.
type Owner struct {
	ClusterName string `json:"ClusterName"`
	Member      string `json:"Member"`
}

func (o Owner) String() string {
	return fmt.Sprintf("member %q of cluster %q", o.Member, o.ClusterName)
}

// Identity identifies a store, and the current start of its member.
type Identity struct {
	Format int   `json:"Format"`
	Owner  Owner `json:"Owner"`
	// ClusterID is the cluster that was passed to Bind, or "".
	ClusterID string `json:"ClusterID"`
	// Incarnation stays the same until the store is wiped.
	Incarnation uint64 `json:"Incarnation"`
	// Boot is one higher at each open, durably, so that no epoch is ever used twice.
	Boot uint64 `json:"Boot"`
	// Starts has a random number for each start, beginning with the one that the saved placement
	// lists. The last number is that of this start. See NextStarts.
	Starts []uint64 `json:"Starts"`
	// Retired is the reason that was passed to Retire, or "".
	Retired Retirement `json:"Retired,omitempty"`
	// IsLost is set by MarkLost.
	IsLost bool `json:"IsLost,omitempty"`
}

// Retirement is the reason why a cluster will never accept a store again.
type Retirement string

const (
	// Drained means that the incarnation has left, and that other members have all its copies.
	Drained Retirement = "drained"
	// Removed means that the cluster has gone on without the incarnation.
	Removed Retirement = "removed"
	// Replaced means that the member has run with another store since.
	Replaced Retirement = "replaced"
	// Duplicate means that the store was started while its member was running with another one.
	Duplicate Retirement = "duplicate"
)

// readIdentity reads and checks the identity of the store. It makes a new one if the store is empty.
func (s *Store) readIdentity(owner Owner) (id Identity, err error) {
	found, err := s.readJSON(identityKey, &id)
	if err == nil && !found {
		id = Identity{Format: firstFormat, Owner: owner, Incarnation: NewIncarnation()}
		err = s.backend.Scan([]byte{0}, []byte{0xff}, func(_, _ []byte) bool { found = true; return false })
		if found {
			err = fmt.Errorf("it contains records, but no identity: %w", ErrDamaged)
		}
	}
	if err == nil {
		err = checkFormat(id.Format)
	}
	if err == nil && id.Owner != owner {
		err = fmt.Errorf("it belongs to %s, not to %s: %w", id.Owner, owner, ErrIdentity)
	}
	return id, err
}

// writeIdentity durably stores the record that tells which member, cluster and incarnation the
// store belongs to. The caller holds mu, or is Open.
func (s *Store) writeIdentity(ctx context.Context, id Identity) error {
	value, _ := json.Marshal(id)
	s.batch.reset()
	s.batch.set(identityKey, value)
	awaitSync, err := s.beginBatch(ctx, s.begun)
	if err == nil {
		err = awaitSync()
	}
	if err != nil {
		return err
	}
	s.identity = id
	return nil
}

// Bind records the cluster that the copies belong to. From then on, it returns ErrIdentity for any
// other cluster.
func (s *Store) Bind(ctx context.Context, cluster string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.identity
	if id.ClusterID != "" && id.ClusterID != cluster {
		return s.explain("bind", fmt.Errorf("its copies belong to the cluster with id %s, not %s: %w", id.ClusterID, cluster, ErrIdentity))
	}
	id.ClusterID = cluster
	return s.explain("bind", s.writeIdentity(ctx, id))
}

// Retire records that the cluster will never accept this store again, for the next start to read.
func (s *Store) Retire(ctx context.Context, reason Retirement) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.identity
	id.Retired = reason
	return s.explain("retire", s.writeIdentity(ctx, id))
}

// MarkLost records that an operator has declared this store lost. It may have the only copies of
// some keys, so Archive keeps it under LostName.
func (s *Store) MarkLost(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.identity
	id.IsLost = true
	return s.explain("retire", s.writeIdentity(ctx, id))
}

// DeleteIfDrained deletes all copies and frees their space, if the store is retired as Drained.
// Nothing may use the store meanwhile, and afterwards it may only be closed or archived. The
// identity and the placement stay, because the next start needs them to ask for its verdict.
func (s *Store) DeleteIfDrained(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.identity.Retired != Drained {
		return nil
	}
	return s.explain("empty", s.backend.Truncate(ctx, []byte{markRecord}))
}

// AddStart adds a number to Identity.Starts, which tells this store from earlier copies of it.
func (s *Store) AddStart(ctx context.Context, nonce uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.identity
	id.Starts = append(slices.Clip(id.Starts), nonce)
	return s.explain("write", s.writeIdentity(ctx, id))
}

// NewIncarnation returns a random number for an incarnation. It is never zero. It has 53 bits,
// because JavaScript and jq round larger numbers in JSON.
func NewIncarnation() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:])>>11 | 1<<52
}

// NewStart returns a random ID for one start of a member's process. It is never zero.
func NewStart() uint64 { return NewIncarnation() }

// maxStartsKept is the maximum number of IDs of process starts that a store remembers; see
// NextStarts. A member that cannot register and is restarted again and again exceeds it. Then the
// first ID stays, because the Raft log may list it, and so do the newest ones.
const maxStartsKept = 4096

// NextStarts returns the IDs of the process starts that a store has to remember, ending with
// fresh, the ID of this start. They serve to detect a store that was restored from an older state:
// a member is refused if its store does not know the start that the Raft log lists. That may be
// any start from the one in the saved placement v on, so earlier ones are dropped.
func NextStarts(starts []uint64, fresh uint64, member string, incarnation uint64, v *protocol.Placement) []uint64 {
	if v != nil {
		if m, ok := v.Member(member); ok && m.Incarnation == incarnation {
			starts = starts[max(0, slices.Index(starts, m.Start)):]
		}
	}
	if n := len(starts); n >= maxStartsKept {
		starts = slices.Delete(slices.Clone(starts), 1, n-maxStartsKept+2)
	}
	return append(slices.Clip(starts), fresh)
}
