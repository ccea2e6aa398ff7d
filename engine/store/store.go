package store

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/core"
	"chainmail/internal/disk"
)

// Store persists the state of one member. Its methods may be called from any goroutine.
//
// After any error except ErrIdentity the member must stop, because it may have told others more
// than the store holds. When the store is opened again, it has all changes of the failed call or
// none of them.
type Store interface {
	// Apply makes changes durable before it returns: all of them, in their order, or none. If a put
	// would lower a copy's promise or stamp, Apply changes nothing and returns ErrOlder. There are
	// two exceptions: dropping a copy discards its promise and its stamp, and a Full put without
	// pages discards its stamp.
	//
	// If ctx ends first, the outcome is unknown. Apply must not keep the list of puts.
	Apply(ctx context.Context, puts []core.Put, placement *core.Placement) error
	// Bind notes the cluster that the copies belong to. From then on, Bind returns ErrIdentity for
	// any other cluster.
	Bind(ctx context.Context, cluster string) error
	// Archive moves the copies to where a person can look at them, and closes the store. When the
	// store is opened again, it is empty and begins a new incarnation.
	Archive(ctx context.Context) error
	// Close ends the use of the store. It can be opened again.
	Close() error
}

// Postgres opens stores in a PostgreSQL database. It is nil in a binary that does not import
// package store/postgres, which sets it.
var Postgres interface {
	// Check returns an error if Open would refuse the DSN without asking the database.
	Check(dsn string) error
	Open(ctx context.Context, dsn string, owner Owner, log hclog.Logger) (Store, Start, error)
}

// Owner is the member that a store belongs to.
type Owner struct {
	ClusterName, Member string
}

func (o Owner) String() string {
	return fmt.Sprintf("member %q of cluster %q", o.Member, o.ClusterName)
}

// Start is the content of a store when it is opened.
type Start struct {
	// ClusterID is the cluster that was passed to Bind, or "".
	ClusterID string
	// Incarnation stays the same until the store is wiped.
	Incarnation uint64
	// Boot is one higher at each open, durably, so that no epoch is ever used twice.
	Boot uint64
	// Starts has a random number for each start, beginning with the one that the saved placement
	// lists. The last number is that of this start. See NextStarts.
	Starts []uint64
	Saved  *core.Saved // the copies, in any order, and the last placement
}

// Errors of stores. The text around them says what to do next.
var (
	ErrInUse       = errors.New("store is in use")
	ErrIdentity    = errors.New("store belongs to another member")
	ErrForeign     = disk.ErrForeign
	ErrFormat      = errors.New("store has an unknown format")
	ErrDamaged     = disk.ErrDamaged
	ErrNoSpace     = errors.New("no space left for the store")
	ErrOlder       = errors.New("change is older than what the store holds")
	ErrUnreachable = errors.New("store cannot be reached")
	ErrClosed      = errors.New("store is closed")
)

// NewIncarnation returns a random number for an incarnation. It is never zero.
func NewIncarnation() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:]) | 1<<56
}

// NewStart returns a random number for a start. It is never zero.
func NewStart() uint64 { return NewIncarnation() }

// maxStartsKept is the maximum number of starts kept. A member that cannot register and is
// restarted again and again exceeds it. Then the first number stays, because the Raft log may list
// it, and so do the newest ones.
const maxStartsKept = 4096

// NextStarts returns the numbers of the starts that a store has to keep, with that of the new
// start at the end. The Raft log may list any start from the one in the saved placement on. It
// refuses a start whose store does not know the listed one: this detects a store that was restored
// from an older state.
func NextStarts(starts []uint64, fresh uint64, member string, incarnation uint64, v *core.Placement) []uint64 {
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

// AppendStarts encodes the numbers of starts, with 8 bytes each in big-endian order.
func AppendStarts(dst []byte, starts []uint64) []byte {
	for _, s := range starts {
		dst = binary.BigEndian.AppendUint64(dst, s)
	}
	return dst
}

// ParseStarts decodes the output of AppendStarts. It returns ErrDamaged for anything else.
func ParseStarts(b []byte) (starts []uint64, err error) {
	if len(b)%8 != 0 {
		return nil, fmt.Errorf("the list of starts has %d bytes, which is no multiple of 8: %w", len(b), ErrDamaged)
	}
	for ; len(b) > 0; b = b[8:] {
		starts = append(starts, binary.BigEndian.Uint64(b))
	}
	return starts, nil
}

// Admissible returns ErrOlder if a put would lower the promise or the stamp of the copy that a
// store holds, and nil otherwise.
func Admissible(held core.CopyMeta, p *core.Put) error {
	switch {
	case p.Drop:
		return nil
	case p.Meta.Promised.Less(held.Promised):
		return fmt.Errorf("key %s: promise %s would replace the newer %s: %w", p.Key.Hashed(), p.Meta.Promised, held.Promised, ErrOlder)
	case p.Meta.Stamp.Less(held.Stamp) && !DropsPages(p):
		return fmt.Errorf("key %s: stamp %s would replace the newer %s: %w", p.Key.Hashed(), p.Meta.Stamp, held.Stamp, ErrOlder)
	}
	return nil
}

// DropsPages reports whether a put leaves only the promise of a copy.
func DropsPages(p *core.Put) bool { return p.Full && len(p.Pages) == 0 && p.Meta.Stamp.IsZero() }
