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
	c.bootstrapMu.Lock()
	defer c.bootstrapMu.Unlock()
	if voters[c.cfg.Self.ID] == "" {
		return fmt.Errorf("bootstrap: member %s is not among the voters; run it on one that is", c.cfg.Self.ID)
	}
	if id := c.cfg.ClusterID; id != "" && c.raft.LastIndex() == 0 {
		return fmt.Errorf("bootstrap on member %s: %w: its data belongs to cluster %s; join that one", c.cfg.Self.ID, ErrFormed, id)
	}
	if c.raft.LastIndex() > 0 || c.ClusterID() != "" { // a member learns the ID before it gets the first entry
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
// log, without a vote and without a place on the ring. Join returns ErrWrongCluster if the addresses
// belong to several clusters, or if the member is bound to another one.
func (c *Coordinator) Join(ctx context.Context, addrs []string) error {
	addrs, unresolved := Resolve(ctx, addrs)
	if len(addrs) == 0 && unresolved != nil {
		return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, unresolved)
	}
	if len(addrs) == 1 {
		return c.joinInOrder(ctx, c.ClusterID(), addrs)
	}
	members, _ := c.statusOf(ctx, addrs)
	id, err := onlyCluster(members)
	if err != nil {
		return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, err)
	}
	silent := slices.DeleteFunc(addrs, func(addr string) bool { _, ok := members[addr]; return ok })
	return c.joinInOrder(ctx, id, append(sorted(members), silent...))
}

// joinInOrder asks to join the cluster with an ID, or any cluster for "". It asks at one address
// after the other, so a silent one uses up the time of the rest.
func (c *Coordinator) joinInOrder(ctx context.Context, clusterID string, addrs []string) error {
	last := errors.New("no address of another member was given")
	for _, addr := range addrs {
		if addr == c.cfg.Self.Address {
			continue
		}
		last = fmt.Errorf("%s: %w", addr, ErrNoLeader)
		for range 2 { // the first member asked may name the leader
			q, err := json.Marshal(joinRequest{c.claimed(), c.cfg.ClusterName, clusterID})
			if err != nil {
				return err
			}
			s, err := readStatus(c.cfg.Requests.Request(ctx, addr, KindJoin, q))
			if err != nil {
				last = err
				break
			}
			if s.State == "leader" {
				if err := c.Bind(s.ClusterID); err != nil {
					return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, err)
				}
				c.gate.open()
				return nil
			}
			clusterID = cmp.Or(clusterID, s.ClusterID) // the leader's address may have passed to another cluster
			if s.LeaderAddr == "" {
				break
			}
			addr = s.LeaderAddr
		}
		if errors.Is(last, ErrTaken) || errors.Is(last, ErrClusterVersion) {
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
	if own := c.ClusterID(); q.ClusterID != "" && q.ClusterID != own {
		return nil, fmt.Errorf("member %s wants to join cluster %s, but member %s belongs to %q: %w",
			q.ID, q.ClusterID, c.cfg.Self.ID, own, ErrWrongCluster)
	}
	if _, known := c.server(q.ID); known {
		c.places.hear(q.ID, q.Address)
	}
	// A leader's status opens the gate of the asking member. So the status that decides is the one
	// that is sent. With a second one, this member could be elected in between.
	if s := c.Status(); s.State != "leader" {
		return json.Marshal(s)
	}
	for c.IsLeader() && c.Placement().ClusterID == "" { // the member binds itself to the ID in the answer
		if err := c.sleep(ctx, retryPause); err != nil {
			return nil, err
		}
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
		c.places.remove(q.ID)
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
// number of members see each other.
func (c *Coordinator) findCluster() {
	leader := "" // the address of a leader that lists this member and was refused by the gate
	for c.raft.LastIndex() == 0 {
		err := c.joinOrBootstrap(leader)
		if errors.Is(err, ErrClusterVersion) {
			c.notJoined.Store(&err)
			c.fail(err)
			return
		}
		c.noteNotJoined(err)
		again := time.NewTimer(min(c.cfg.RetryInterval, time.Second))
		select {
		case leader = <-c.gate.heard:
			c.log.Debug("a leader lists this member, whose Raft state is empty", "member", c.cfg.Self.ID, "peer", leader)
		case <-again.C:
		case <-c.ctx.Done():
		}
		again.Stop()
		if c.ctx.Err() != nil {
			return
		}
	}
}

// joinOrBootstrap makes one attempt to join or to form a cluster. Joining has priority, so that no second
// cluster is formed beside a running one. The error tells why this member still waits.
func (c *Coordinator) joinOrBootstrap(leader string) error {
	seeds, unresolved := c.seeds(c.ctx)
	members, errs := c.statusOf(c.ctx, seeds.addrs)
	id, err := onlyCluster(members)
	c.choose(id)
	if err != nil {
		return err
	}
	var formed []string
	for _, addr := range sorted(members) {
		if s := members[addr]; s.HasState && s.ClusterID == id {
			formed = append(formed, addr)
		}
	}
	// The leader may belong to another cluster, whose member had this address. It refuses if it is asked
	// for the right ID. So without an ID, it is asked only if there are no seeds that could tell one.
	id = cmp.Or(c.ClusterID(), id)
	if leader != "" && (id != "" || len(members)+len(errs) == 0 && unresolved == nil) {
		formed = append(formed, leader)
	}
	if len(formed) > 0 {
		ctx, done := context.WithTimeout(c.ctx, max(c.cfg.RetryInterval, joinLimit))
		defer done()
		return c.joinInOrder(ctx, id, formed)
	}
	for _, addr := range sorted(errs) {
		if errors.Is(errs[addr], ErrWrongCluster) {
			seeds.names = append(slices.Clip(seeds.names), errs[addr].Error())
			delete(errs, addr) // no member of this cluster hides there
		}
	}
	if id != "" {
		return waitingFor(fmt.Sprintf("members have data of cluster %s, but none with its Raft log answers; start one that has it, "+
			"or restore a snapshot into a new cluster", id), seeds)
	}
	if c.cfg.BootstrapExpect == 0 && len(seeds.names) > 0 {
		return waitingFor("no cluster answers at the addresses of retry_join", seeds)
	}
	if c.cfg.BootstrapExpect == 0 {
		return nil
	}
	return c.autoBootstrap(members, seeds, sorted(errs), unresolved)
}

// autoBootstrap forms a cluster if this member is the first of exactly Config.BootstrapExpect
// members that all see each other. Otherwise two groups that each see a part of the seeds would
// form two clusters.
//
// Every seed must answer. A silent one may be a member with data, and a second cluster beside it
// would serve empty keys. Only a person can know better, and says so with Bootstrap.
func (c *Coordinator) autoBootstrap(members map[string]Status, seeds seeds, silent []string, unresolved error) error {
	expect := c.cfg.BootstrapExpect
	founders := map[string]string{c.cfg.Self.ID: c.cfg.Self.Address}
	for _, addr := range seeds.addrs {
		// Members with another BootstrapExpect only join. This member may be listed under another
		// name of its address.
		if s, ok := members[addr]; ok && s.Expects == expect && s.Member != c.cfg.Self.ID {
			founders[s.Member] = addr
		}
	}
	ids := sorted(founders)
	sees := fmt.Sprintf("%d members are to form a cluster, and this one sees %s", expect, strings.Join(ids, ", "))
	if len(silent) > 0 || unresolved != nil {
		c.sees.Store(nil) // so the others do not form a cluster either
	} else {
		c.sees.Store(&ids)
	}
	switch {
	case len(ids) > expect:
		return fmt.Errorf("members %s all want to form a cluster with %d members: let %d of them set bootstrap_expect, and the others only retry_join",
			strings.Join(ids, ", "), expect, expect)
	case len(ids) < expect && len(seeds.names) == 0:
		return nil // the usual wait for members that start a little later
	case len(ids) < expect || unresolved != nil:
		return waitingFor(sees, seeds)
	case len(silent) > 0:
		var voters []string
		for _, id := range ids {
			voters = append(voters, "--voter "+id+"="+founders[id])
		}
		return fmt.Errorf("%s, but nobody answers at %s, where members with data may be; start those, or form a new cluster with: cluster bootstrap %s",
			sees, strings.Join(silent, ", "), strings.Join(voters, " "))
	}
	for _, addr := range founders {
		if s, other := members[addr]; other && !slices.Equal(s.Sees, ids) {
			return waitingFor(sees+", but not all of them see the same", seeds)
		}
	}
	if ids[0] != c.cfg.Self.ID {
		return nil
	}
	return c.bootstrap(founders, true)
}

// waitingFor returns an error with a reason to wait, and with what is known about the seeds.
func waitingFor(reason string, s seeds) error {
	if len(s.names) == 0 {
		return errors.New(reason)
	}
	return fmt.Errorf("%s: %s", reason, strings.Join(s.names, "; "))
}

// noteNotJoined records the result of joinOrBootstrap for NotJoined, and logs it when it changes.
func (c *Coordinator) noteNotJoined(err error) {
	if err == nil {
		c.notJoined.Store(nil)
		return
	}
	if old := c.notJoined.Swap(&err); old != nil && (*old).Error() == err.Error() {
		return
	}
	level := hclog.Info
	if errors.Is(err, ErrAddress) || errors.Is(err, ErrWrongCluster) || errors.Is(err, ErrTaken) || errors.Is(err, ErrNotFound) {
		level = hclog.Error // mostly a person has to correct something
	}
	c.log.Log(level, "still looking for a cluster", "member", c.cfg.Self.ID, "reason", err)
}

// sorted returns the keys of a map in order.
func sorted[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// initCluster proposes the first entries of a new cluster: its id, and then, when all initial voters
// have registered, the change that puts them on the ring.
func (c *leader) initCluster(p *membership.Placement) {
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
		init.ClusterID, init.Founders, init.ClusterVersion = c.newClusterID(), founders, c.cfg.Self.Supports.Oldest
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
