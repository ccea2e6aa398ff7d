package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// known returns all addresses at which other members may be found: those from Config.RetryJoin,
// Raft's configuration and the placement, and those that members have reported.
func (c *local) known() []string {
	addrs := append(c.places.heard(), c.found.Load().addrs...)
	for _, s := range c.servers() {
		addrs = append(addrs, string(s.Address))
	}
	for _, m := range c.Placement().Members {
		addrs = append(addrs, m.Address)
	}
	slices.Sort(addrs)
	return slices.DeleteFunc(slices.Compact(addrs), func(a string) bool { return a == c.cfg.Self.Address })
}

// toLeader sends a request to the leader. If this member knows no leader, it asks the other
// members. It then relays the request through the member that knew the leader, because it may be
// unable to reach the leader directly.
func (c *local) toLeader(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	if addr, _ := c.raft.LeaderWithID(); addr != "" && string(addr) != c.cfg.Self.Address {
		return c.cfg.Requests.Request(ctx, string(addr), kind, payload)
	}
	leader, via, err := c.askForLeader(ctx)
	if err != nil {
		return nil, err
	}
	if via == leader {
		return c.cfg.Requests.Request(ctx, leader, kind, payload)
	}
	return c.cfg.Requests.Request(ctx, via, KindPass, append([]byte{kind}, payload...))
}

// passOn relays a KindPass request to the leader, for a member that could not send it directly. A
// request is relayed at most once.
func (c *answerer) passOn(ctx context.Context, b []byte) ([]byte, error) {
	if len(b) == 0 || b[0] == KindPass {
		return nil, errors.New("request to pass on: it has no kind, or was passed on before")
	}
	if c.IsLeader() {
		return c.answer(ctx, b[0], b[1:])
	}
	addr, _ := c.raft.LeaderWithID()
	if addr == "" {
		return nil, ErrNoLeader
	}
	return c.cfg.Requests.Request(ctx, string(addr), b[0], b[1:])
}

// askForLeader asks all known members for the leader's address. It asks them concurrently, because
// some may not respond. via is the address of the member that knew the leader.
//
// A member that was removed while it was offline no longer receives the Raft log. It learns of its
// removal here, from ErrRemoved.
func (c *local) askForLeader(ctx context.Context) (leader, via string, err error) {
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex
		removed error
	)
	for _, addr := range c.known() {
		wg.Go(func() {
			s, err := c.statusAt(ctx, addr)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case errors.Is(err, ErrRemoved):
				removed = err
			case leader == "" && err == nil && c.isOwn(s) && s.LeaderAddr != "" && s.LeaderAddr != c.cfg.Self.Address:
				leader, via = s.LeaderAddr, addr
				done()
			}
		})
	}
	wg.Wait()
	switch {
	case leader != "":
		return leader, via, nil
	case removed != nil:
		return "", "", removed
	}
	return "", "", ErrNoLeader
}

// rejoin runs until Close. Whenever there is no leader, it searches for the other members, which
// may have new addresses, and sends them a join request. This readmits a member that was removed
// from the Raft group while it was offline: such a member still has its Raft log, but receives no
// new entries. For a member that is still in the group, the request has no effect.
func (c *Coordinator) rejoin() {
	for c.sleep(c.ctx, min(c.cfg.Heartbeat, time.Second)) == nil {
		if c.Led() || c.departed.Load() {
			continue
		}
		ctx, done := context.WithTimeout(c.ctx, max(c.cfg.RetryInterval, joinLimit))
		c.seeds(ctx) // if the DNS lookup fails, the previous addresses are used
		if err := c.joinInOrder(ctx, c.ClusterID(), c.search(ctx)); errors.Is(err, ErrClusterVersion) {
			c.fail(err)
		} else if err != nil {
			c.log.Debug("join failed, trying again", "member", c.cfg.Self.ID, "error", err)
		}
		done()
	}
}

// statusAt returns the status of the member at an address.
func (c *local) statusAt(ctx context.Context, addr string) (Status, error) {
	return readStatus(c.cfg.Requests.Request(ctx, addr, KindStatus, nil))
}

// statusOf requests the status at several addresses, skipping this member's own, and returns the
// statuses and the errors by address. The requests run concurrently, so that an unresponsive
// address does not delay the others. Once a response names a leader, statusOf waits at most
// straggleTimeout for the rest.
func (c *local) statusOf(ctx context.Context, addrs []string) (map[string]Status, map[string]error) {
	ctx, done := context.WithTimeout(ctx, max(c.cfg.RetryInterval, joinLimit))
	defer done()
	statuses, errs := map[string]Status{}, map[string]error{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var rest *time.Timer
	for _, addr := range unique(addrs) {
		if addr == c.cfg.Self.Address {
			continue
		}
		wg.Go(func() {
			s, err := c.statusAt(ctx, addr)
			if err == nil && s.ClusterName != c.cfg.ClusterName {
				err = fmt.Errorf("member %s at %s belongs to cluster %q: %w", s.Member, addr, s.ClusterName, ErrWrongCluster)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs[addr] = err
				return
			}
			if statuses[addr] = s; s.HasState && s.LeaderAddr != "" && rest == nil {
				rest = time.AfterFunc(straggleTimeout, done)
			}
		})
	}
	if wg.Wait(); rest != nil {
		rest.Stop()
	}
	return statuses, errs
}

// straggleTimeout is how long statusOf waits for more responses after one has named a leader. They
// may reveal that the first response came from another cluster.
const straggleTimeout = 250 * time.Millisecond

// readStatus parses the answer to a status request.
func readStatus(b []byte, err error) (s Status, _ error) {
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	return s, err
}

// statusSoon is like statusAt, but times out after half a heartbeat timeout.
func (c *local) statusSoon(ctx context.Context, addr string) (Status, error) {
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	return c.statusAt(ctx, addr)
}
