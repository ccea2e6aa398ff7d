package coordinator

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// A follower learns of a commit only with the leader's next message. It must wait for that before
// it denies a placement. Otherwise a member without a link to the leader starts seconds later.
func TestFollowerConfirmsNewPlacement(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		ids := names(3)
		for _, id := range ids {
			c.start(id, func(cfg *Config) {
				production(cfg)
				cfg.commitTimeout = 200 * time.Millisecond
				cfg.Node = revisionDigests{}
			})
		}
		if err := c.members[ids[0]].Bootstrap(c.ctx, voters(ids...), false); err != nil {
			c.t.Fatal(err)
		}
		c.placed(ids...)
		leader, follower := c.leader(), c.follower()
		server, _ := leader.server(follower.id)
		for rate := range int64(10) {
			if err := leader.SetLimits(c.ctx, membership.Limits{Rate: (rate + 1) << 20}); err != nil {
				c.t.Fatal(err)
			}
			p := leader.Placement()
			if yes, no := leader.poll(c.ctx, []raft.Server{server}, p.Revision, leader.cfg.Node.PlacementDigest(p)); yes != 1 {
				c.t.Errorf("revision %d: got %d confirmations and %d denials, want 1 confirmation", p.Revision, yes, no)
			}
		}
	})
}

// revisionDigests is a Node without an engine, whose digest of a placement is its revision.
type revisionDigests struct{}

func (revisionDigests) SetClusterID(string)                     {}
func (revisionDigests) RingDigest(*membership.Placement) uint64 { return 0 }
func (revisionDigests) PlacementDigest(p *membership.Placement) []byte {
	return fmt.Append(nil, p.Revision)
}
func (revisionDigests) Seen(context.Context, *membership.Placement) *membership.Placement { return nil }

func (revisionDigests) OutdateCopy(context.Context, []uint64) error { return nil }
