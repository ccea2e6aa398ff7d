package coordinator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

// sleep waits for d. It returns early, with an error, if ctx ends or the coordinator is closed.
func (c *local) sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-c.ctx.Done():
		return ErrClosed
	}
}

// Bootstrap forms the cluster with the given voters, a map from id to address. This member must be
// one of them. Several of them may be given the same voters. If the cluster already exists,
// Bootstrap returns ErrFormed, or nil with ifNeeded. It looks for the cluster here, at the
// addresses of the voters, and at those of Config.RetryJoin.
func (c *Coordinator) Bootstrap(voters map[string]string, ifNeeded bool) error {
	if addr := c.formedAt(voters); addr != "" && !ifNeeded {
		return fmt.Errorf("bootstrap on member %s: %w: the member at %s belongs to it. Join it there. For another cluster, name other voters, and take the address out of retry_join", c.cfg.Self.ID, ErrFormed, addr)
	} else if addr != "" {
		return nil
	}
	return c.bootstrap(voters, ifNeeded)
}

// formedAt returns the address of another member that belongs to a formed cluster, or "". It asks
// the voters and Config.RetryJoin. A cluster that the given voters are just forming does not count.
// Once it has a ring, this member has been part of it and has lost its log. It must not vote again
// before the leader has let it in.
func (c *local) formedAt(voters map[string]string) string {
	addrs := map[string]bool{}
	s, _ := c.seeds(c.ctx) // the voters are asked anyway
	for _, addr := range slices.AppendSeq(slices.Clone(s.addrs), maps.Values(voters)) {
		addrs[addr] = addr != c.cfg.Self.Address
	}
	formed := make(chan string, len(addrs))
	var wg sync.WaitGroup
	for addr, other := range addrs {
		if !other {
			continue
		}
		wg.Go(func() {
			s, err := c.statusSoon(c.ctx, addr)
			if err == nil && s.HasState && s.ClusterName == c.cfg.ClusterName && (s.HasRing || !maps.Equal(s.voters(), voters)) {
				formed <- addr
			}
		})
	}
	wg.Wait()
	close(formed)
	return <-formed
}

func (c *Coordinator) bootstrap(voters map[string]string, ifNeeded bool) error {
	c.formMu.Lock()
	defer c.formMu.Unlock()
	if voters[c.cfg.Self.ID] == "" {
		return fmt.Errorf("bootstrap: member %s is not among the voters; run it on one that is", c.cfg.Self.ID)
	}
	if c.raft.LastIndex() > 0 {
		if ifNeeded {
			return nil
		}
		return fmt.Errorf("bootstrap on member %s: %w; use join to add members to it", c.cfg.Self.ID, ErrFormed)
	}
	var cfg raft.Configuration
	for _, id := range sorted(voters) {
		cfg.Servers = append(cfg.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(voters[id]), Suffrage: raft.Voter})
	}
	err := c.ask(c.ctx, func() error { return c.raft.BootstrapCluster(cfg).Error() })
	if errors.Is(err, raft.ErrCantBootstrap) {
		if ifNeeded {
			return nil
		}
		err = ErrFormed
	}
	if err != nil {
		return fmt.Errorf("bootstrap on member %s: %w", c.cfg.Self.ID, err)
	}
	c.gate.open()
	return nil
}

// Join asks the cluster at any of the addresses to let this member in. The member then follows the
// log, without a vote and without a place on the ring.
func (c *Coordinator) Join(ctx context.Context, addrs []string) error {
	addrs, unresolved := Resolve(ctx, addrs)
	if len(addrs) == 0 && unresolved != nil {
		return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, unresolved)
	}
	return c.joinInOrder(ctx, c.answeringFirst(ctx, addrs))
}

// answeringFirst returns the addresses, with those that answer before the others.
func (c *local) answeringFirst(ctx context.Context, addrs []string) []string {
	if len(addrs) < 2 {
		return addrs
	}
	var first, rest []string
	_, errs := c.statusOfSeeds(ctx, addrs)
	for i, addr := range addrs {
		if errs[i] == nil {
			first = append(first, addr)
		} else {
			rest = append(rest, addr)
		}
	}
	return append(first, rest...)
}

// joinInOrder asks at one address after the other. A silent one uses up the time of the rest.
func (c *Coordinator) joinInOrder(ctx context.Context, addrs []string) error {
	q, err := json.Marshal(joinRequest{c.claimed(), c.cfg.ClusterName})
	if err != nil {
		return err
	}
	last := errors.New("no address of another member was given")
	for _, addr := range addrs {
		if addr == c.cfg.Self.Address {
			continue
		}
		last = fmt.Errorf("%s: %w", addr, ErrNoLeader)
		for range 2 { // the first member asked may name the leader
			var s Status
			b, err := c.cfg.Requests.Request(ctx, addr, KindJoin, q)
			if err == nil {
				err = json.Unmarshal(b, &s)
			}
			if err != nil {
				last = err
				break
			}
			if s.State == "leader" {
				c.gate.open()
				return nil
			}
			if s.LeaderAddr == "" {
				break
			}
			addr = s.LeaderAddr
		}
		if errors.Is(last, ErrWrongCluster) || errors.Is(last, ErrTaken) || errors.Is(last, ErrClusterVersion) {
			break
		}
	}
	return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, last)
}

// Joined reports whether this member is part of a cluster, even if it has not received the log yet.
func (c *local) Joined() bool { return c.gate.isOpen() }

// NotJoined returns why this member could not join the cluster that it has found, or why none is
// formed. It returns nil if it has joined, or has seen no other member.
func (c *local) NotJoined() error {
	if err := c.notJoined.Load(); err != nil && c.raft.LastIndex() == 0 {
		return *err
	}
	return nil
}

// admit lets a member in as a non-voter if this member leads. Otherwise its answer names the
// leader.
func (c *answerer) admit(ctx context.Context, q joinRequest) ([]byte, error) {
	if q.ClusterName != c.cfg.ClusterName {
		return nil, fmt.Errorf("member %s belongs to cluster %q, but this is cluster %q: %w", q.ID, q.ClusterName, c.cfg.ClusterName, ErrWrongCluster)
	}
	if _, known := c.server(q.ID); known {
		c.places.hear(q.ID, q.Address)
	}
	// A leader's status opens the gate of the asking member. So the status that decides is the one
	// that is sent. With a second one, this member could be elected in between.
	if s := c.Status(); s.State != "leader" {
		return json.Marshal(s)
	}
	for _, s := range c.servers() {
		if string(s.Address) == q.Address && string(s.ID) != q.ID {
			return nil, fmt.Errorf("member %s uses address %s, which belongs to member %s: %w", q.ID, q.Address, s.ID, ErrAddress)
		}
	}
	if _, err := c.newest(ctx); err != nil { // a new leader may not list the member yet
		return nil, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	if err := c.refuseTwin(ctx, q.claimRequest); err != nil {
		return nil, err
	}
	if err := c.findAt(ctx, q.ID, q.Address); err != nil {
		return nil, err
	}
	if err := c.refuseProgram(q.claimRequest); err != nil {
		return nil, err
	}
	if err := c.letIn(q); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return json.Marshal(c.Status())
}

// letIn makes a member part of the Raft group. A voter that comes without its log has lost its
// disk. It loses its vote, and gets it back after it has caught up. Committing or confirming this
// needs a majority without that member. So it also shows that this member leads and knows all that
// was committed.
func (c *answerer) letIn(q joinRequest) error {
	s, ok := c.server(q.ID)
	known, votes := ok && string(s.Address) == q.Address, ok && s.Suffrage == raft.Voter
	// A member that has not registered is about to form the cluster with the others.
	if _, registered := c.Placement().Member(q.ID); q.Empty && votes && registered {
		c.log.Warn("a voter comes back without its log: it is demoted", "member", q.ID)
		demote := func() raft.IndexFuture { return c.raft.DemoteVoter(s.ID, 0, queueTimeout) }
		if err := c.changeServers(nil, demote); err != nil {
			return err
		}
	}
	if !known { // for a known id this changes only the address
		return c.changeServers(nil, func() raft.IndexFuture {
			return c.raft.AddNonvoter(raft.ServerID(q.ID), raft.ServerAddress(q.Address), 0, queueTimeout)
		})
	}
	if q.Empty {
		return c.confirm(c.ctx)
	}
	return nil
}

// joinLimit is how long an attempt to join may take at least, even if RetryInterval is shorter. On a
// busy machine, the answers take long.
const joinLimit = defaultRetry

// findCluster joins a cluster if there is one. Otherwise it forms one as soon as the expected
// number of members see each other. Joining has priority, so that no second cluster is formed
// beside a running one. All these members must see the same ones. Otherwise two groups that each
// see a different part of the list would form two clusters.
func (c *Coordinator) findCluster() {
	var leader []string // a leader that lists this member and was refused by the gate
	for c.raft.LastIndex() == 0 {
		seeds, err := c.seeds(c.ctx)
		peers, agree, formed := c.look(seeds.addrs)
		ctx, done := context.WithTimeout(c.ctx, max(c.cfg.RetryInterval, joinLimit))
		switch {
		case len(formed) > 0 || len(leader) > 0:
			if err := c.joinInOrder(ctx, append(formed, leader...)); err != nil {
				c.notJoined.Store(&err)
				if errors.Is(err, ErrClusterVersion) {
					done()
					c.fail(err)
					return
				}
				level := hclog.Info
				if errors.Is(err, ErrAddress) || errors.Is(err, ErrWrongCluster) || errors.Is(err, ErrTaken) || errors.Is(err, ErrNotFound) {
					level = hclog.Error // mostly a person has to correct something
				}
				c.log.Log(level, "join failed, trying again", "error", err)
			} else {
				c.notJoined.Store(nil)
			}
		case c.cfg.BootstrapExpect == 0 || len(peers) < c.cfg.BootstrapExpect:
			c.waitFor(peers, seeds.names, "")
		case len(peers) > c.cfg.BootstrapExpect:
			err := fmt.Errorf("members %s all want to form a cluster with %d members: let %d of them set bootstrap_expect, and the others only retry_join",
				strings.Join(sorted(peers), ", "), c.cfg.BootstrapExpect, c.cfg.BootstrapExpect)
			c.notJoined.Store(&err)
			c.log.Error("no cluster is formed", "error", err)
		case agree && err == nil && sorted(peers)[0] == c.cfg.Self.ID:
			if err := c.bootstrap(peers, true); err != nil {
				c.log.Error("bootstrap failed", "error", err)
			}
		case !agree:
			c.waitFor(peers, seeds.names, ", but not all of them see the same")
		}
		done()
		again := time.NewTimer(min(c.cfg.RetryInterval, time.Second))
		select {
		case addr := <-c.gate.heard:
			c.log.Info("a leader lists this member, whose Raft state is empty: asking it to be let in", "member", c.cfg.Self.ID, "peer", addr)
			leader = []string{addr}
		case <-again.C:
		case <-c.ctx.Done():
		}
		again.Stop()
		if c.ctx.Err() != nil {
			return
		}
	}
}

// waitFor notes why there is no cluster yet at the names in Config.RetryJoin, and logs it when that
// changes.
func (c *Coordinator) waitFor(peers map[string]string, names []string, but string) {
	if len(names) == 0 {
		return
	}
	err := fmt.Errorf("no cluster answers at the addresses of retry_join: %s", strings.Join(names, "; "))
	if n := c.cfg.BootstrapExpect; n > 0 {
		err = fmt.Errorf("%d members are to form a cluster, and this one sees %s%s: %s", n, strings.Join(sorted(peers), ", "), but, strings.Join(names, "; "))
	}
	if old := c.notJoined.Swap(&err); old == nil || (*old).Error() != err.Error() {
		c.log.Info("still looking for a cluster", "member", c.cfg.Self.ID, "reason", err)
	}
}

// look asks who is at the addresses to join: the ids and addresses of those that expect as many
// first members as this one, this one's too, whether they see the same ones, and the addresses of
// those that are part of a cluster. Members of a cluster with another name do not count.
func (c *Coordinator) look(addrs []string) (peers map[string]string, agree bool, formed []string) {
	sees := map[string][]string{}
	peers = map[string]string{c.cfg.Self.ID: c.cfg.Self.Address}
	addrs = slices.DeleteFunc(slices.Clone(addrs), func(a string) bool { return a == c.cfg.Self.Address })
	answers, errs := c.statusOfSeeds(c.ctx, addrs)
	for i, addr := range addrs {
		s, err := answers[i], errs[i]
		if err == nil && s.ClusterName != c.cfg.ClusterName {
			err = fmt.Errorf("member %s belongs to cluster %q: %w", s.Member, s.ClusterName, ErrWrongCluster)
		}
		if errors.Is(err, ErrWrongCluster) {
			c.log.Error("the member there cannot be joined", "peer", addr, "error", err)
			continue
		}
		if err != nil {
			c.log.Debug("no answer", "peer", addr, "error", err)
			continue
		}
		// Members with another BootstrapExpect only join. This member may be listed under another
		// name of its address.
		if s.Expects == c.cfg.BootstrapExpect && s.Member != c.cfg.Self.ID {
			peers[s.Member], sees[s.Member] = addr, s.Sees
		}
		if s.HasState {
			formed = append(formed, addr)
		}
	}
	mine := sorted(peers)
	c.sees.Store(&mine)
	agree = true
	for _, others := range sees {
		agree = agree && slices.Equal(others, mine)
	}
	return peers, agree, formed
}

// statusOfSeeds asks for the status at all addresses at the same time, because a silent one would
// use up the time of the others. It stops waiting when a member names a leader.
func (c *local) statusOfSeeds(ctx context.Context, addrs []string) ([]Status, []error) {
	ctx, done := context.WithTimeout(ctx, max(c.cfg.RetryInterval, joinLimit))
	defer done()
	answers, errs := make([]Status, len(addrs)), make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() {
			answers[i], errs[i] = c.statusAt(ctx, addr)
			if s := answers[i]; s.ClusterName == c.cfg.ClusterName && s.HasState && s.LeaderAddr != "" {
				done()
			}
		})
	}
	wg.Wait()
	return answers, errs
}

func sorted(m map[string]string) []string {
	out := make([]string, 0, len(m))
	for k := range m {
		out = append(out, k)
	}
	slices.Sort(out)
	return out
}

// formRing proposes the first entries of a new cluster: its id, and then, when all initial voters
// have registered, the change that puts them on the ring.
func (c *leader) formRing(p *membership.Placement) {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	if p.ClusterID == "" {
		var founders []string
		for _, s := range c.servers() {
			if s.Suffrage == raft.Voter {
				founders = append(founders, string(s.ID))
			}
		}
		slices.Sort(founders)
		init := c.cfg.Init
		init.ClusterID, init.Founders, init.ClusterVersion = randomID(), founders, c.cfg.Self.Supports.Oldest
		_, err := c.propose(ctx, membership.Command{Init: &init})
		c.warn("form the cluster", err)
		return
	}
	if len(p.Founders) == 0 || slices.ContainsFunc(p.Founders, func(id string) bool { _, ok := p.Member(id); return !ok }) {
		return
	}
	_, err := c.propose(ctx, membership.Command{Change: &membership.ChangeCommand{Add: p.Founders, ExpectVersion: p.Version, Key: "bootstrap", By: c.cfg.Self.ID, Why: "first members"}})
	c.warn("place the first members", err)
}

// dropAbsent removes one server from Raft that the log does not list. An unlisted voter is a
// founder that the first change has left out. Any other unlisted server was let in to join and
// should register soon. If it does not, Raft would try to reach it forever.
func (c *leader) dropAbsent(p *membership.Placement) bool {
	servers, absent := c.configured(), map[string]time.Time{}
	if c.raft.CurrentTerm() != c.readIn { // another leader may have added members since p was read
		return false
	}
	for _, s := range servers {
		id := string(s.ID)
		if _, listed := p.Member(id); listed {
			continue
		}
		absent[id] = cmp.Or(c.votes.absent[id], time.Now())
		if s.Suffrage == raft.Voter || time.Since(absent[id]) > departGrace {
			err := c.removeServer(id, servers)
			c.warn("take "+id+" out of Raft, which never registered", err)
			return err == nil
		}
	}
	c.votes.absent = absent
	return false
}

func (c *local) warn(what string, err error) {
	if err != nil && c.ctx.Err() == nil {
		c.log.Warn(what+" failed, trying again", "error", err)
	}
}
