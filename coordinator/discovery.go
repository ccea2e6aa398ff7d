package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/internal/dns"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// discovery finds the other members and asks them for their status. It works without a leader, and
// before this member has any Raft state.
type discovery struct {
	*local
	resolved atomic.Pointer[seeds] // last resolved addresses of Config.RetryJoin
	lookups  *dns.Cache            // of the seeds that are names
}

// knownAddresses returns all addresses at which other members may be found: those from
// Config.RetryJoin, Raft's configuration and the placement, and those that members have reported.
func (c *discovery) knownAddresses() []string {
	addrs := append(c.addresses.hints(), c.resolved.Load().addrs...)
	for _, s := range c.servers() {
		addrs = append(addrs, string(s.Address))
	}
	for _, m := range c.Placement().Members {
		addrs = append(addrs, m.Address)
	}
	return c.otherAddresses(addrs)
}

// otherAddresses returns addrs in order, without duplicates and without this member's own.
func (c *discovery) otherAddresses(addrs []string) []string {
	return slices.DeleteFunc(unique(addrs), func(a string) bool { return a == c.cfg.Self.Address })
}

// at returns the destination for whichever process listens at an address.
func (c *local) at(addr string) peer.Destination { return c.cfg.Requests.At(addr, "") }

// toLeader sends a request to the leader. If this member knows no leader, it asks the other
// members. It then relays the request through the member that knew the leader, because it may be
// unable to reach the leader directly.
func (c *discovery) toLeader(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	if addr, _ := c.raft.LeaderWithID(); addr != "" && string(addr) != c.cfg.Self.Address {
		return c.at(string(addr))(ctx, kind, payload)
	}
	leader, via, err := c.askForLeader(ctx)
	if err != nil {
		return nil, err
	}
	if via == leader {
		return c.at(leader)(ctx, kind, payload)
	}
	return RequestRelay.Call(ctx, c.at(via), RelayedRequest{kind, payload})
}

// askForLeader asks all known members for the leader's address. It asks them concurrently, because
// some may not respond. via is the address of the member that knew the leader.
//
// It returns ErrRemoved if the others refuse this incarnation, so that the caller stops retrying.
func (c *discovery) askForLeader(ctx context.Context) (leader, via string, err error) {
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	err = ErrNoLeader
	for _, r := range syncx.FanOut(ctx, c.knownAddresses(), c.statusAt) {
		s := r.Value
		// A member that names this one as the leader is out of date.
		knowsLeader := r.Err == nil && c.isOwn(s) && s.LeaderAddr != "" && s.LeaderAddr != c.cfg.Self.Address
		// The leader of a log that a recovery has replaced must not decide about this member.
		hasOlderLog := s.Recovered.Began() < c.Placement().Recovered.Began()
		switch {
		case errors.Is(r.Err, ErrRemoved):
			err = r.Err
		case knowsLeader && !hasOlderLog:
			return s.LeaderAddr, r.Target, nil
		}
	}
	return "", "", err
}

// statusAt returns the status of the member at an address.
func (c *discovery) statusAt(ctx context.Context, addr string) (Status, error) {
	return RequestStatus.Call(ctx, c.at(addr), peer.None{})
}

// statusOf requests the status at several addresses, skipping this member's own, and returns the
// statuses and the errors by address. The requests run concurrently, so that an unresponsive
// address does not delay the others. Once a response names a leader, statusOf waits at most
// straggleTimeout for the rest.
func (c *discovery) statusOf(ctx context.Context, addrs []string) (map[string]Status, map[string]error) {
	ctx, done := context.WithTimeout(ctx, joinTimeout)
	defer done()
	statuses := map[string]Status{}
	errs := map[string]error{}
	var rest *time.Timer
	for _, r := range syncx.FanOut(ctx, c.otherAddresses(addrs), c.statusAt) {
		addr, s := r.Target, r.Value
		switch {
		case r.Err != nil:
			errs[addr] = r.Err
		case s.ClusterName != c.cfg.ClusterName:
			errs[addr] = fmt.Errorf("member %s at %s belongs to cluster %q: %w", s.Member, addr, s.ClusterName, ErrWrongCluster)
		default:
			statuses[addr] = s
			if s.HasState && s.LeaderAddr != "" && rest == nil {
				rest = time.AfterFunc(straggleTimeout, done)
			}
		}
	}
	if rest != nil {
		rest.Stop()
	}
	return statuses, errs
}

// straggleTimeout is how long a search for a cluster waits for the remaining status responses,
// after one has named a leader. They may reveal that the first response came from another cluster.
const straggleTimeout = 250 * time.Millisecond

// statusWithTimeout returns the status of the member at an address, and gives up after half a
// heartbeat timeout.
func (c *discovery) statusWithTimeout(ctx context.Context, addr string) (Status, error) {
	return c.statusOfServer(ctx, raft.Server{Address: raft.ServerAddress(addr)}) // without an ID, any member may answer
}

// statusOfServer requests the status of a member, and fails if another one answers at its address.
// It times out after half a heartbeat timeout.
func (c *discovery) statusOfServer(ctx context.Context, s raft.Server) (Status, error) {
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	return RequestStatus.Call(ctx, c.cfg.Requests.At(string(s.Address), string(s.ID)), peer.None{})
}

// askVoters returns the status of each other voter that answers, by its id.
func (c *discovery) askVoters() map[string]Status {
	out := map[string]Status{}
	for _, r := range syncx.FanOut(c.ctx, c.otherVoters(), c.statusOfServer) {
		if r.Err == nil {
			out[string(r.Target.ID)] = r.Value
		}
	}
	return out
}
