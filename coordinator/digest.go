package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/disk"
)

// The same Raft log yields the same placement on every member, unless memory or a disk is corrupt
// or there is a bug. A member that has diverged would silently assign keys to different replicas.
// Each member therefore compares the digest of its placement with the leader's, at the same
// revision. If they differ, both collect the digests of all members, and a member in the minority
// stops.

// divergenceCheck detects whether this member's placement has diverged from the others'. It also stops
// the member after any fatal error; see fail.
type divergenceCheck struct {
	*local
	*discovery
	suspect  chan uint64 // capacity 1: a revision at which another member's digest differs
	failOnce sync.Once
	failed   chan struct{}
	failure  error        // set before failed is closed
	end      func() error // closes the Coordinator
}

// compareInterval returns how often this member compares the digest of its placement with the
// leader's: every 5 seconds with the default heartbeat.
func (c *divergenceCheck) compareInterval() time.Duration { return c.cfg.Heartbeat * 5 / 2 }

// digestRequest asks a member for the digest of its placement at a revision, to detect whether the
// two members have diverged.
type digestRequest struct {
	Member    string `json:"member"`
	ClusterID string `json:"cluster_id"`
	Revision  uint64 `json:"revision"`
	Digest    uint64 `json:"digest"` // digest of the asking member's placement and rings
	Counting  bool   `json:"counting,omitempty"`
}

// digestAnswer is a member's response to a check for divergence: the digest of its placement at
// the requested revision. If the member has not reached it yet, the digest is that of its newest
// placement.
type digestAnswer struct {
	Member   string `json:"member"`
	Known    bool   `json:"known"` // false: the revision is no longer kept, or belongs to another cluster
	Version  uint64 `json:"version"`
	Revision uint64 `json:"revision"`
	Digest   uint64 `json:"digest"`
}

// digestHere returns the digest of this member's placement and rings at a revision, for comparison
// with other members. If it has not reached that revision yet, it uses its newest one.
func (c *divergenceCheck) digestHere(revision uint64) digestAnswer {
	out := digestAnswer{Member: c.cfg.Self.ID}
	if p := c.fsm.at(revision); p != nil {
		out.Known = true
		out.Version = p.Version
		out.Revision = p.Revision
		out.Digest = membership.Digest(p)
		if c.cfg.Node != nil {
			out.Digest = out.Digest*31 + c.cfg.Node.RingDigest(p)
		}
	}
	return out
}

// answerDigest returns the digest of this member's placement to another member that checks for
// divergence. If the digests differ, this member investigates too, because it may be the broken
// one.
func (c *divergenceCheck) answerDigest(_ context.Context, q digestRequest) (digestAnswer, error) {
	if q.ClusterID != c.Placement().ClusterID {
		return digestAnswer{Member: c.cfg.Self.ID}, nil
	}
	a := c.digestHere(q.Revision)
	// A member that is counting digests already knows of the mismatch.
	differs := a.Known && a.Revision == q.Revision && a.Digest != q.Digest
	if differs && !q.Counting {
		c.requestDigestCount(q.Revision)
	}
	return a, nil
}

func (c *divergenceCheck) requestDigestCount(revision uint64) {
	select {
	case c.suspect <- revision:
	default: // another revision is being checked
	}
}

// Suspect tells the coordinator that another member appears to have a different ring. The
// coordinator compares digests in the background, and stops this member if it is in the minority.
func (c *divergenceCheck) Suspect() { c.requestDigestCount(c.Placement().Revision) }

// compare is the loop that detects whether this member's placement has diverged, by comparing its
// digest with the leader's. After a mismatch, it collects the digests of all members. It also
// stops a member whose Raft log was replaced by a recovery.
func (c *divergenceCheck) compare() {
	tick := time.NewTicker(c.compareInterval())
	defer tick.Stop()
	for {
		if err := c.checkLogNotReplaced(); err != nil {
			c.fail(err)
			return
		}
		revision := uint64(0) // the revision with a difference
		select {
		case <-c.ctx.Done():
			return
		case revision = <-c.suspect:
		case <-tick.C:
			revision = c.compareWithLeader()
		}
		if revision == 0 {
			continue
		}
		if err := c.countDigests(revision); err != nil {
			c.fail(err)
			return
		}
	}
}

// compareWithLeader returns a revision at which the leader's placement differs from this member's,
// or 0 if none is known.
func (c *divergenceCheck) compareWithLeader() uint64 {
	leader, _ := c.raft.LeaderWithID()
	if leader == "" || string(leader) == c.cfg.Self.Address || c.Placement().ClusterID == "" {
		return 0
	}
	mine := c.digestHere(c.Placement().Revision)
	theirs, err := c.askDigest(string(leader), c.newDigestRequest(mine))
	if err != nil || !theirs.Known {
		return 0
	}
	if theirs.Revision != mine.Revision { // a follower may apply an entry before the leader does
		mine = c.digestHere(theirs.Revision)
	}
	if !mine.Known || mine.Revision != theirs.Revision || mine.Digest == theirs.Digest {
		return 0
	}
	return mine.Revision
}

func (c *divergenceCheck) newDigestRequest(mine digestAnswer) digestRequest {
	return digestRequest{Member: mine.Member, ClusterID: c.Placement().ClusterID,
		Revision: mine.Revision, Digest: mine.Digest}
}

func (c *divergenceCheck) askDigest(addr string, q digestRequest) (digestAnswer, error) {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	return RequestDigest.Call(ctx, c.at(addr), q)
}

// countDigests finds out who is wrong after placements were found to differ at a revision. It asks
// all members for their digests, and returns ErrDiverged if this member is in the minority.
func (c *divergenceCheck) countDigests(revision uint64) error {
	mine := c.digestHere(revision)
	if !mine.Known || mine.Revision != revision { // only equal revisions can be compared
		return nil
	}
	q := c.newDigestRequest(mine)
	q.Counting = true // or each member that differs would start a count of its own
	servers := c.servers()
	have := map[string]uint64{mine.Member: mine.Digest}
	for _, s := range servers {
		if string(s.ID) == mine.Member {
			continue
		}
		a, err := c.askDigest(string(s.Address), q)
		isComparable := err == nil && a.Known && a.Revision == revision
		if isComparable && a.Member == string(s.ID) { // another member may have this address by now
			have[a.Member] = a.Digest
		}
	}
	_, leader := c.raft.LeaderWithID()
	v := voteOnDigests(mine.Member, string(leader), len(servers), have)
	text := fmt.Sprintf("member %s has digest %016x of placement version %d and its rings, revision %d; %s",
		mine.Member, mine.Digest, mine.Version, revision, v.text)
	if !v.differ {
		return nil // the mismatch came from outside the Raft group, or a response was lost
	}
	if !v.diverged {
		// No majority contradicts this member. If it stopped too, one broken member could stop
		// all.
		c.log.Error("members have different placements or rings",
			"member", mine.Member, "version", mine.Version, "error", text)
		return nil
	}
	return fmt.Errorf("%s: %w; this member stops. Keep its data directory: "+
		"if the directory of another member was rolled back, "+
		"this one may have the only copy of the newest writes. Restart it once. "+
		"If it stops again, see docs/reference/recovery.md#when-members-disagree", text, ErrDiverged)
}

// digestVote is the result of comparing the members' placement digests: whether this member has
// diverged and must stop, and who has which digest.
type digestVote struct {
	differ   bool // some member has a different digest
	diverged bool
	text     string
}

// voteOnDigests decides by majority whether the placement of one member (self) has diverged from the
// others'. The map has the digests that were collected, by member, and n is the total number of
// members. The member has diverged if more than half of all members agree on a different digest,
// or exactly half including the leader.
func voteOnDigests(self, leader string, n int, have map[string]uint64) digestVote {
	membersByDigest := map[uint64][]string{}
	for m, d := range have {
		membersByDigest[d] = append(membersByDigest[d], m)
	}
	var out digestVote
	var parts []string
	for d, members := range membersByDigest {
		slices.Sort(members)
		if d == have[self] {
			continue
		}
		verb := "have"
		if len(members) == 1 {
			verb = "has"
		}
		parts = append(parts, fmt.Sprintf("%016x is what %s %s", d, strings.Join(members, ", "), verb))
		// Count against all members, not only those that have answered. Otherwise a few broken
		// ones could stop a healthy member.
		isMajority := 2*len(members) > n
		winsTie := 2*len(members) == n && slices.Contains(members, leader)
		if isMajority || winsTie {
			out.diverged = true
		}
	}
	slices.Sort(parts)
	out.differ = len(parts) > 0
	out.text = strings.Join(parts, "; ")
	if missing := n - len(have); missing > 0 {
		out.text += fmt.Sprintf("; %d of %d members did not answer", missing, n)
	}
	return out
}

// fail stops this member permanently: it must not lead, vote or tell others where keys are.
func (c *divergenceCheck) fail(err error) {
	c.failOnce.Do(func() {
		c.failure = err
		c.log.Error("this member stops", "member", c.cfg.Self.ID, "error", err)
		close(c.failed)
		go c.end() // in a new goroutine, because end waits for the loop that calls fail
	})
}

// linkCheckInterval is how often a member checks that the file of its Raft log is still in place.
// Writes check that too, but the log may be idle for days.
const linkCheckInterval = 2 * time.Second

// stopWhenBroken stops this member if a write to the Raft log fails, if its file is deleted, or if
// the log contains something that only a newer binary can read.
func (c *divergenceCheck) stopWhenBroken() {
	tick := time.NewTicker(linkCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			err := c.stores.Link.Check()
			if err == nil {
				continue
			}
			c.fail(c.unwritable(err))
		case err := <-c.stores.Broken:
			c.fail(c.unwritable(err))
		case err := <-c.fsm.versionErr:
			c.fail(c.unsupported(err))
		case <-c.ctx.Done():
		}
		return
	}
}

func (c *local) unsupported(err error) error {
	return fmt.Errorf("member %s: %w; start a program that does: %w", c.cfg.Self.ID, ErrClusterVersion, err)
}

func (c *local) unwritable(err error) error {
	remedy := "make room on that disk, or repair it"
	if errors.Is(err, disk.ErrUnlinked) {
		remedy = "put the directory back if it was moved or unmounted"
	}
	return fmt.Errorf("member %s cannot write its Raft log in %s: %w; %s, and start the member again",
		c.cfg.Self.ID, c.cfg.DataDir, err, remedy)
}

// Failed returns a channel that is closed when this member has detected that it cannot continue.
// The member then stops by itself, and Err returns the reason.
func (c *divergenceCheck) Failed() <-chan struct{} { return c.failed }

// Err returns why this member has stopped, or nil if the channel of Failed is not closed yet.
func (c *divergenceCheck) Err() error {
	select {
	case <-c.failed:
		return c.failure
	default:
		return nil
	}
}
