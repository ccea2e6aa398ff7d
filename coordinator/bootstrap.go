package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/internal/syncx"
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

// Bootstrap forms a new cluster with the given voters, a map from ID to address that must include
// this member. It is safe to call on several of the voters with the same map. Of concurrent calls
// with different maps that share a voter, only one succeeds.
//
// It writes nothing until each voter has answered at its address with its ID. It returns
// ErrWrongVoter for a mismatch. It waits for voters that do not answer, or that have a cluster ID
// but no Raft log, and returns ErrSilentVoter when ctx ends. After either error, it may be called
// again with other voters. It does not begin to write after ctx has ended.
//
// If the cluster already exists, Bootstrap returns ErrFormed, or nil if ifNeeded is set. It checks
// for an existing cluster locally, at the voters' addresses, and at those in Config.RetryJoin.
func (c *Coordinator) Bootstrap(ctx context.Context, voters map[string]string, ifNeeded bool) error {
	return c.BootstrapFrom(ctx, voters, membership.Source{}, ifNeeded)
}

// errLogLost accompanies ErrFormed if this member has the data of a cluster, but not its Raft log.
var errLogLost = errors.New("it has no Raft log")

// isAlreadyFormed reports whether err only says that there was nothing left to bootstrap.
func isAlreadyFormed(err error) bool { return errors.Is(err, ErrFormed) && !errors.Is(err, errLogLost) }

// awaitAndBootstrap repeats checkAndBootstrap while it is waiting for a voter.
func (c *Coordinator) awaitAndBootstrap(ctx context.Context, voters map[string]string, from membership.Source) error {
	began := time.Now()
	var silent error
	for {
		err := c.checkAndBootstrap(ctx, voters, from, minFounderTimeout+time.Since(began))
		if !errors.Is(err, ErrSilentVoter) {
			return err
		}
		// When ctx ends during a check, healthy voters time out too. Keep the earlier error then.
		if silent == nil || ctx.Err() == nil {
			silent = err
		}
		if err := c.sleep(ctx, retryPause); errors.Is(err, ErrClosed) {
			return err
		} else if err != nil {
			return silent
		}
	}
}

// checkAndBootstrap makes one attempt of Bootstrap. The voters must answer within timeout.
func (c *Coordinator) checkAndBootstrap(ctx context.Context, voters map[string]string, from membership.Source,
	timeout time.Duration,
) error {
	if c.raft.LastIndex() > 0 { // a repeated call must not wait for voters that are gone by now
		return c.checkNotFormed()
	}
	if err := c.validateFounders(voters); err != nil {
		return err
	}
	found := c.checkFounders(ctx, voters, timeout)
	if errors.Is(found.err, ErrWrongVoter) { // first, because a mistyped address may reach another cluster
		return found.err
	}
	// A second cluster beside the first would serve the same keys as empty.
	if id, addr := c.formedAt(ctx, found); addr != "" {
		return fmt.Errorf("%w: member %s at %s belongs to it. Join it there. "+
			`For another cluster, name other voters, and remove the address from "retry_join"`, ErrFormed, id, addr)
	}
	// This member may have joined during the checks. A silent voter no longer matters then.
	if err := cmp.Or(c.checkNotFormed(), found.err, c.checkSources(voters, found.statuses, from)); err != nil {
		return err
	}
	if err := c.bootstrap(ctx, found.advertised, from); err != nil {
		return err
	}
	// A new cluster has no leader to wait for. But campaign skips the pre-vote, so it would depose
	// a founder that has bootstrapped earlier. Founders that bootstrap at the same time may split
	// the vote, which Raft's election timeout resolves.
	if !found.anyHasState {
		c.campaign()
	}
	return nil
}

// formedAt looks for an existing cluster, so that Bootstrap does not form a second one. It returns
// the ID and address of one of its members, or "". It considers the voters and, unless the check
// of those has failed, the members in Config.RetryJoin.
//
// A cluster with exactly these voters does not count while it is still bootstrapping. It does
// count once it has a ring, because this member must then have been part of it and lost its Raft
// log. Such a member must not vote until the leader has readmitted it.
func (c *discovery) formedAt(ctx context.Context, found founderCheck) (id, addr string) {
	statuses := maps.Clone(found.statuses)
	if found.err == nil {
		seeds, _ := c.seeds(ctx) // ignore lookup errors: the voters have answered
		for _, r := range syncx.FanOut(ctx, c.otherAddresses(seeds.addrs), c.statusWithTimeout) {
			if r.Err == nil && r.Value.HasState {
				statuses[r.Target] = r.Value
			}
		}
	}
	for _, addr := range sortedKeys(statuses) {
		s := statuses[addr]
		if s.Process == c.process || s.ClusterName != c.cfg.ClusterName {
			continue
		}
		if s.HasState && (s.HasRing || !maps.Equal(s.voters(), found.advertised)) {
			return s.Member, addr
		}
	}
	return "", ""
}

// checkNotFormed returns ErrFormed if this member belongs to a cluster.
func (c *Coordinator) checkNotFormed() error {
	if id := c.cfg.ClusterID; id != "" && c.raft.LastIndex() == 0 {
		return fmt.Errorf("%w: %w, but its data belongs to cluster %s; join that one", ErrFormed, errLogLost, id)
	}
	// A member learns the cluster ID before it receives the first entry.
	if c.raft.LastIndex() > 0 || c.ClusterID() != "" {
		return fmt.Errorf("%w; use `cluster join` to add members to it", ErrFormed)
	}
	return nil
}

// bootstrap reserves the voters, and writes the first entry of the Raft log. The caller has
// checked the voters and searched for an existing cluster, both with ctx.
func (c *Coordinator) bootstrap(ctx context.Context, voters map[string]string, from membership.Source) error {
	ctx, done := context.WithTimeout(ctx, reservationTTL/2)
	defer done()
	if err := c.reserveFounders(ctx, voters); err != nil {
		return err
	}
	return c.writeFirstEntry(ctx, voters, from)
}

// writeFirstEntry writes the voters to the Raft log, unless this member belongs to a cluster.
func (c *Coordinator) writeFirstEntry(ctx context.Context, voters map[string]string, from membership.Source) error {
	c.bootstrapMu.Lock()
	defer c.bootstrapMu.Unlock()
	if err := c.checkNotFormed(); err != nil {
		return err
	}
	// An interrupted search may have missed a cluster, and old reservations may have expired.
	if err := ctx.Err(); err != nil {
		return fmt.Errorf(`check the voters and "retry_join": %w`, err)
	}
	if err := c.noteSource(from); err != nil {
		return err
	}
	var cfg raft.Configuration
	// Sorted, because all founders must write the same entry.
	for _, id := range sortedKeys(voters) {
		cfg.Servers = append(cfg.Servers, raft.Server{ID: raft.ServerID(id),
			Address: raft.ServerAddress(voters[id]), Suffrage: raft.Voter})
	}
	// Wait with c.ctx, because the gate must open after the write even if ctx ends meanwhile.
	err := c.callRaft(c.ctx, func() error { return c.raft.BootstrapCluster(cfg).Error() })
	if errors.Is(err, raft.ErrCantBootstrap) {
		return ErrFormed
	}
	if err != nil {
		return err
	}
	c.gate.open()
	return nil
}

// Join asks the cluster at any of the addresses to admit this member. The member then follows the
// Raft log as a non-voter and is not on the ring. Join returns ErrWrongCluster if the addresses
// belong to several clusters, or if the member is bound to another one.
func (c *Coordinator) Join(ctx context.Context, addrs []string) error {
	addrs, unresolved := c.awaitAddresses(ctx, addrs)
	if len(addrs) == 0 && unresolved != nil {
		return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, unresolved)
	}
	if len(addrs) == 1 { // one address cannot lead to several clusters
		return c.joinInOrder(ctx, c.ClusterID(), addrs)
	}
	members, _ := c.statusOf(ctx, addrs)
	id, err := onlyCluster(members)
	if err != nil {
		return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, err)
	}
	// Try the silent addresses last, because each may use up the deadline.
	silent := slices.DeleteFunc(addrs, func(addr string) bool {
		_, ok := members[addr]
		return ok
	})
	return c.joinInOrder(ctx, id, append(sortedKeys(members), silent...))
}

// joinInOrder asks to join the cluster with the given ID, or any cluster if it is "". It tries the
// addresses in order, so an unresponsive one can use up the whole deadline of ctx.
func (c *Coordinator) joinInOrder(ctx context.Context, clusterID string, addrs []string) error {
	last := errors.New("no address of another member was given")
	for _, addr := range addrs {
		if addr == c.cfg.Self.Address {
			continue
		}
		last = fmt.Errorf("%s: %w", addr, ErrNoLeader)
		for range 2 { // follow one redirect to the leader
			s, err := RequestJoin.Call(ctx, c.at(addr), joinRequest{c.newIDRequest(), c.cfg.ClusterName, clusterID})
			if err != nil {
				last = err
				break
			}
			if s.State == "leader" {
				// Only the leader's answer is an admission. Bind first, so that the open gate lets
				// no other cluster's messages through.
				if err := c.Bind(s.ClusterID); err != nil {
					return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, err)
				}
				c.gate.open()
				return nil
			}
			// Insist on this cluster: a member of another one may have the leader's address by
			// now.
			clusterID = cmp.Or(clusterID, s.ClusterID)
			if s.LeaderAddr == "" { // the member at the next address may know a leader
				break
			}
			addr = s.LeaderAddr
		}
		// The leader has refused this process, and the other addresses lead to the same leader.
		if errors.Is(last, ErrTaken) || errors.Is(last, ErrClusterVersion) {
			break
		}
	}
	return fmt.Errorf("join as member %s: %w", c.cfg.Self.ID, last)
}

// Joined reports whether this member is part of a cluster, even if it has not received the Raft
// log yet.
func (c *local) Joined() bool { return c.gate.isOpen() }

// NotJoined returns why this member could not join the cluster that it found, or why no cluster
// has been formed yet. It returns nil if the member has joined, or has seen no other member.
func (c *local) NotJoined() error {
	if err := c.notJoined.Load(); err != nil && c.raft.LastIndex() == 0 {
		return *err
	}
	return nil
}

// admit handles a join request. The leader adds the member as a non-voter. Any other member
// responds with its status, which names the leader.
func (c *requestHandler) admit(ctx context.Context, q joinRequest) (Status, error) {
	if q.ClusterName != c.cfg.ClusterName {
		return Status{}, fmt.Errorf("member %s belongs to cluster %q, but this is cluster %q: %w",
			q.ID, q.ClusterName, c.cfg.ClusterName, ErrWrongCluster)
	}
	if own := c.ClusterID(); q.ClusterID != "" && q.ClusterID != own {
		return Status{}, fmt.Errorf("member %s wants to join cluster %s, but member %s belongs to %q: %w",
			q.ID, q.ClusterID, c.cfg.Self.ID, own, ErrWrongCluster)
	}
	// Followers record the address too: voters that have all moved need it to elect a leader.
	if _, known := c.server(q.ID); known {
		c.addresses.addHint(q.ID, q.Address)
	}
	// A status in state "leader" opens the gate of the joining member. So send the very status
	// that was checked. With a second call of Status, this member could be elected in between, and
	// the gate would open without the checks below.
	if s := c.Status(); s.State != "leader" {
		return s, nil
	}
	// Wait for the cluster ID, because the joining member binds itself to the ID in the response.
	for c.IsLeader() && c.Placement().ClusterID == "" {
		if err := c.sleep(ctx, retryPause); err != nil {
			return Status{}, err
		}
	}
	// Raft needs a different address for each server.
	for _, s := range c.servers() {
		if string(s.Address) == q.Address && string(s.ID) != q.ID {
			return Status{}, fmt.Errorf("member %s uses address %s, which belongs to member %s: %w",
				q.ID, q.Address, s.ID, ErrAddress)
		}
	}
	if _, err := c.readLinearizable(ctx); err != nil { // a new leader may not list the member yet
		return Status{}, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	// A process that has left or was replaced must not get a Raft server. Before its first call of
	// Register, a process sends no start IDs, and cannot be judged.
	if x := q.Store; len(x.Starts) > 0 && c.Placement().Verdict(x) != membership.MayRun {
		return Status{}, fmt.Errorf("member %s, incarnation %x, start %x: %w", q.ID, x.Incarnation, x.Start, ErrRemoved)
	}
	if err := c.checkDuplicateProcess(ctx, q.idRequest); err != nil {
		return Status{}, err
	}
	if err := c.checkAdvertisedAddress(ctx, q.ID, q.Address); err != nil {
		return Status{}, err
	}
	if err := c.checkClusterVersion(q.idRequest); err != nil {
		return Status{}, err
	}
	if err := c.addServer(q); err != nil {
		return Status{}, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return c.Status(), nil
}

// addServer adds a member to the Raft group. A voter that joins with an empty Raft log has lost its
// disk. It is demoted, and promoted again after it has caught up.
//
// For a member with an empty log, addServer commits a configuration change or confirms its
// leadership. Either needs a majority without that member, which proves that this member is the
// leader and has all committed entries.
func (c *requestHandler) addServer(q joinRequest) error {
	s, ok := c.server(q.ID)
	hasSameAddress := ok && string(s.Address) == q.Address
	isVoter := ok && s.Suffrage == raft.Voter
	// A voter that has not registered yet is a founder that is still bootstrapping, and keeps its
	// vote.
	if _, registered := c.Placement().Member(q.ID); q.Empty && isVoter && registered {
		// A request may be overtaken by a later one. It must not cost a member its vote once that
		// has the log.
		now, err := c.statusOfServer(c.ctx, raft.Server{ID: s.ID, Address: raft.ServerAddress(q.Address)})
		switch {
		case err != nil && nobodyListens(err), err == nil && now.Process != q.Process:
			return fmt.Errorf(`member %s asks to join, but does not listen at %s; check its "advertise" setting`,
				q.ID, q.Address)
		case err == nil && now.HasState:
			return nil
		}
		// It has forgotten what it acknowledged, and could elect a leader that lacks those
		// entries.
		c.log.Warn("a voter comes back without its log: it is demoted", "member", q.ID)
		if err := c.demote(nil, s.ID); err != nil {
			return err
		}
	}
	if !hasSameAddress { // for an existing server, AddNonvoter changes only the address
		c.addresses.remove(q.ID)
		return c.changeServers(nil, func() raft.IndexFuture {
			return c.raft.AddNonvoter(raft.ServerID(q.ID), raft.ServerAddress(q.Address), 0, queueTimeout)
		})
	}
	if q.Empty {
		// The answer lets the member take part in Raft. A deposed leader must not give it, because
		// its successor may count the member as a voter.
		return c.verifyLeader(c.ctx)
	}
	return nil
}

// joinTimeout is the timeout of a join attempt. Responses can be slow on a busy machine.
const joinTimeout = 5 * time.Second

// findCluster joins a cluster if there is one. Otherwise it forms one as soon as the expected
// number of members see each other.
func (c *Coordinator) findCluster() {
	leader := "" // the address of a leader that lists this member and was refused by the gate
	for c.raft.LastIndex() == 0 {
		err := c.joinOrBootstrap(leader)
		if c.ctx.Err() != nil { // the error of an interrupted attempt would hide the real reason
			return
		}
		if errors.Is(err, ErrClusterVersion) { // final, because the cluster version never falls
			c.notJoined.Store(&err)
			c.fail(err)
			return
		}
		c.noteNotJoined(err)
		again := time.NewTimer(c.cfg.joinInterval())
		select {
		case leader = <-c.gate.refusedLeader:
			c.log.Debug("a leader lists this member, whose Raft state is empty",
				"member", c.cfg.Self.ID, "peer", leader)
		case <-again.C:
		case <-c.ctx.Done():
		}
		again.Stop()
		if c.ctx.Err() != nil {
			return
		}
	}
}

// rejoin runs until Close. Whenever there is no leader, it searches for the other members, which
// may have new addresses, and sends them a join request. This readmits a member that was removed
// from the Raft group while it was offline: such a member still has its Raft log, but receives no
// new entries. For a member that is still in the group, the request has no effect.
func (c *Coordinator) rejoin() {
	for c.sleep(c.ctx, c.cfg.joinInterval()) == nil {
		if c.HasLeader() {
			continue
		}
		ctx, done := context.WithTimeout(c.ctx, joinTimeout)
		c.seeds(ctx) // if the DNS lookup fails, the previous addresses are used
		if err := c.joinInOrder(ctx, c.ClusterID(), c.search(ctx)); errors.Is(err, ErrClusterVersion) {
			c.fail(err)
		} else if err != nil {
			c.log.Debug("join failed, trying again", "member", c.cfg.Self.ID, "error", err)
		}
		done()
	}
}

// joinOrBootstrap makes one attempt to join or to form a cluster. Joining has priority, so that no
// second cluster is formed beside a running one. leader is the address of a leader that has
// contacted this member, or "". The error says why this member is still waiting.
func (c *Coordinator) joinOrBootstrap(leader string) error {
	seeds, unresolved := c.seeds(c.ctx)
	members, errs := c.statusOf(c.ctx, seeds.addrs)
	id, err := onlyCluster(members)
	c.choose(id)
	if err != nil { // the seeds lead to several clusters, and an operator has to choose
		return err
	}
	var formed []string
	for _, addr := range sortedKeys(members) {
		if s := members[addr]; s.HasState && s.ClusterID == id {
			formed = append(formed, addr)
		}
	}
	// The leader that contacted this member may belong to another cluster, which had a member at
	// this address. Such a leader rejects a join request that names the right cluster ID. If the
	// ID is unknown, ask the leader only if there are no seeds from which to learn it.
	id = cmp.Or(c.ClusterID(), id)
	hasNoSeeds := len(members)+len(errs) == 0 && unresolved == nil
	if leader != "" && (id != "" || hasNoSeeds) {
		formed = append(formed, leader)
	}
	if len(formed) > 0 {
		ctx, done := context.WithTimeout(c.ctx, joinTimeout)
		defer done()
		return c.joinInOrder(ctx, id, formed)
	}
	// There is no cluster to join. Explain the seeds that look wrong. A refused connection is
	// normal while members start.
	for _, addr := range sortedKeys(errs) {
		if errors.Is(errs[addr], ErrWrongCluster) {
			seeds.diagnostics = append(slices.Clip(seeds.diagnostics), errs[addr].Error())
			delete(errs, addr) // so the address does not count as unresponsive below
		} else if errors.Is(errs[addr], ErrHandshake) || len(members) == 0 && !nobodyListens(errs[addr]) {
			seeds.diagnostics = append(slices.Clip(seeds.diagnostics), describeBadSeed(addr, errs[addr]))
		}
	}
	// While a seed is silent, this member may refuse the leader's entries; see isConfirmedVoter.
	if c.Joined() && len(errs) > 0 {
		return waitingFor(`this member was admitted, but no member at the addresses of --join or "retry_join" `+
			"confirms its leader; if this persists, correct them and restart this member", seeds)
	}
	// A cluster has existed. A new one would serve its keys as empty.
	if id != "" {
		return waitingFor(fmt.Sprintf("members hold data of cluster %s, but no member with its Raft log answers; "+
			"start one that has it, "+
			"or restore a snapshot into a new cluster", id), seeds)
	}
	// Without BootstrapExpect, this member only waits, for a cluster or for an operator.
	if c.cfg.BootstrapExpect == 0 && len(seeds.diagnostics) > 0 {
		return waitingFor(`no cluster answers at the addresses in "retry_join"`, seeds)
	}
	if c.cfg.BootstrapExpect == 0 {
		return nil
	}
	return c.autoBootstrap(members, seeds, sortedKeys(errs), unresolved)
}

// autoBootstrap forms a cluster if exactly Config.BootstrapExpect members all see each other, and
// this member has the lowest ID among them. With a weaker condition, two groups that each see some
// of the seeds could form two clusters.
//
// Every seed must respond. An unresponsive one may be a member with data, and a second cluster
// beside it would serve its keys as empty. An operator can override this check with Bootstrap.
func (c *Coordinator) autoBootstrap(members map[string]Status, seeds seeds, silent []string, unresolved error) error {
	expect := c.cfg.BootstrapExpect
	founders := map[string]string{c.cfg.Self.ID: c.cfg.Self.Address}
	for _, addr := range seeds.addrs {
		// Members with a different BootstrapExpect are not founders; they join later. Also skip
		// this member itself, which the seeds may list under an alias of its address.
		if s, ok := members[addr]; ok && s.Expects == expect && s.Member != c.cfg.Self.ID {
			founders[s.Member] = addr
		}
	}
	ids := sortedKeys(founders)
	sees := fmt.Sprintf("%d members are expected to form a cluster, but this one sees %s",
		expect, strings.Join(ids, ", "))
	if len(silent) > 0 || unresolved != nil {
		c.sees.Store(nil) // keeps the other members from forming a cluster, too
	} else {
		c.sees.Store(&ids)
	}
	switch {
	case len(ids) > expect: // different subsets could each form a cluster
		return fmt.Errorf("members %s all want to form a cluster with %d members: "+
			`let %d of them set "bootstrap_expect", and the others only "retry_join"`,
			strings.Join(ids, ", "), expect, expect)
	case len(ids) < expect && len(seeds.diagnostics) == 0:
		return nil // the usual wait for members that start a little later
	case len(ids) < expect || unresolved != nil:
		return waitingFor(sees, seeds)
	case len(silent) > 0:
		var voters []string
		for _, id := range ids {
			voters = append(voters, "--voter "+id+"="+founders[id])
		}
		return fmt.Errorf("%s, but nobody answers at %s, where members with data may be; "+
			"start those, or form a new cluster with: cluster bootstrap %s",
			sees, strings.Join(silent, ", "), strings.Join(voters, " "))
	}
	// A founder that sees other members might form another cluster with those.
	for _, addr := range founders {
		if s, other := members[addr]; other && !slices.Equal(s.Sees, ids) {
			return waitingFor(sees+", but not all of them see the same", seeds)
		}
	}
	if ids[0] != c.cfg.Self.ID { // one founder writes the first entry, and Raft replicates it
		return nil
	}
	if err := c.checkSources(founders, members, c.cfg.Init.From); err != nil {
		return err
	}
	if err := c.bootstrap(c.ctx, founders, c.cfg.Init.From); isAlreadyFormed(err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("bootstrap on member %s: %w", c.cfg.Self.ID, err)
	}
	c.campaign() // a new cluster has no leader to wait for
	return nil
}

// describeBadSeed explains why a seed address that did not refuse the connection gave no status.
func describeBadSeed(addr string, err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		// Drop the local port. It differs for each attempt, and noteNotJoined logs each new text.
		err = op.Err
	}
	return fmt.Sprintf("no member answers at %s (%v)", addr, err)
}

// waitingFor returns the error that explains why this member has not joined or formed a cluster
// yet: the given reason, followed by the diagnostics of the seed addresses.
func waitingFor(reason string, s seeds) error {
	if len(s.diagnostics) == 0 {
		return errors.New(reason)
	}
	return fmt.Errorf("%s: %s", reason, strings.Join(s.diagnostics, "; "))
}

// noteNotJoined records why the last attempt to join or form a cluster failed, and logs the reason
// when it changes. A nil err clears it.
func (c *Coordinator) noteNotJoined(err error) {
	if err == nil {
		c.notJoined.Store(nil)
		return
	}
	if old := c.notJoined.Swap(&err); old != nil && (*old).Error() == err.Error() {
		return
	}
	level := hclog.Info
	needsOperator := errors.Is(err, ErrAddress) || errors.Is(err, ErrWrongCluster) ||
		errors.Is(err, ErrTaken) || errors.Is(err, ErrNotFound) || errors.Is(err, ErrWrongVoter)
	if needsOperator {
		level = hclog.Error
	}
	c.log.Log(level, "still looking for a cluster", "member", c.cfg.Self.ID, "reason", err)
}

// sortedKeys returns the keys of a map in order.
func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
