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

// known returns the addresses at which the cluster may be found: those in the configuration, those
// of Raft, those in the placement, and those that members have told.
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

// toLeader sends a request to the leader. If this member does not know the leader, it asks the
// other members. The one that answers then passes the request on, because this member may be unable
// to reach the leader itself.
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

// passOn sends the leader a request that another member could not send itself. A request is passed
// on only once.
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

// askForLeader asks all members that it knows for the leader, at the same time, because some may
// not answer. via is the address of the member that knew the leader.
//
// A member that was removed while it was away no longer gets the log. It learns of its removal
// here, from ErrRemoved.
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

// rejoin searches for the other members while there is no leader, because they may have new addresses.
// It also asks the cluster to let this member in again if it was taken out of the Raft group while it
// was away. The member has its log, but nobody sends it new entries. If the member is still in the
// group, asking changes nothing.
func (c *Coordinator) rejoin() {
	for c.sleep(c.ctx, min(c.cfg.Heartbeat, time.Second)) == nil {
		if c.Led() || c.departed.Load() {
			continue
		}
		ctx, done := context.WithTimeout(c.ctx, max(c.cfg.RetryInterval, joinLimit))
		c.seeds(ctx) // without a name server, the old addresses have to do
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

// statusOf asks for the status at several addresses at the same time, because a silent one would
// use up the time of the others. It returns the statuses and the errors by address, and skips this
// member's own address. Once a member has named a leader, the others have straggleTimeout left.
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

// straggleTimeout is how long statusOf waits for more answers after a useful one. They may show that
// the first one came from another cluster.
const straggleTimeout = 250 * time.Millisecond

// readStatus parses the answer to a status request.
func readStatus(b []byte, err error) (s Status, _ error) {
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	return s, err
}

// statusSoon is statusAt with a short limit, for members that should answer immediately.
func (c *local) statusSoon(ctx context.Context, addr string) (Status, error) {
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat/2)
	defer done()
	return c.statusAt(ctx, addr)
}
