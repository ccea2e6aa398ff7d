package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Only members with a vote may send messages to Raft, because only they lead or ask for votes. A
// single message of anybody else could end a leader's term, or put an entry into the log.
//
// A member that was away for long does not know who has a vote now. So if the sender has no vote in
// this member's own configuration, it immediately asks others. It believes
//
//   - the members of its own configuration, except for the sender
//   - the members at the addresses of Config.RetryJoin, if no member of its own configuration that
//     knows a leader answers
//
// A member without any Raft state belongs to no cluster yet. It listens to anybody until one of the
// members in Config.RetryJoin is part of a cluster, or does not answer, which leaves that open. Its
// gate decides what it takes part in.

// authorizationTTL is how long the answers of others remain valid. By then, this member's own log has
// usually caught up.
const authorizationTTL = 10 * time.Second

var errNoVote = errors.New("it has no vote, as far as this member and those that it asked know; if it leads the cluster, " +
	"name members that run now in retry_join and start this one again")

// authorize reports whether the member at the other end of a connection may send messages to Raft.
func (c *rpcFilter) authorize(from *caller) bool {
	if from.Member() == "" {
		return false
	}
	if hasVote(c.servers(), from.Member()) || !from.heard.IsZero() && time.Since(from.heard) < authorizationTTL {
		return true
	}
	if !c.vouched(from.Member()) {
		if c.ctx.Err() == nil {
			c.logRefusal(from.Member(), errNoVote)
		}
		return false
	}
	from.heard = time.Now()
	return true
}

func hasVote(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id && s.Suffrage == raft.Voter })
}

// vouched asks other members whether a member has a vote.
func (c *rpcFilter) vouched(id string) bool {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat/2)
	defer done()
	var (
		wg     sync.WaitGroup
		mu     sync.Mutex
		yes    bool // a member of the configuration confirms the vote
		led    bool // a member that knows a leader has answered
		named  bool // a member in RetryJoin confirms the vote
		formed bool // a member in RetryJoin is part of a cluster
		silent bool // a member in RetryJoin may be, but does not answer
	)
	ask := func(request func() ([]byte, error), note func(s Status, votes bool)) {
		wg.Go(func() {
			s, err := readStatus(request())
			if err != nil || s.ClusterName != c.cfg.ClusterName || s.Recovered.Began() < c.Placement().Recovered.Began() {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			note(s, slices.ContainsFunc(s.Servers, func(v Server) bool { return v.ID == id && v.Voter }))
		})
	}
	for _, s := range c.servers() {
		if member := string(s.ID); member != id && member != c.cfg.Self.ID {
			ask(func() ([]byte, error) {
				return c.cfg.Requests.RequestAt(ctx, string(s.Address), member, KindStatus, nil)
			}, func(s Status, votes bool) {
				yes, led = yes || votes, led || s.LeaderAddr != ""
				if yes {
					done()
				}
			})
		}
	}
	s, err := c.seeds(ctx)
	silent = err != nil || len(s.names) > 0 && len(s.addrs) < c.cfg.BootstrapExpect // others may not be listed yet
	for _, addr := range s.addrs {
		if addr != c.cfg.Self.Address {
			ask(func() ([]byte, error) {
				b, err := c.cfg.Requests.Request(ctx, addr, KindStatus, nil)
				if err != nil && !nobodyListens(err) {
					mu.Lock()
					defer mu.Unlock()
					silent = true
				}
				return b, err
			}, func(s Status, votes bool) {
				named, formed = named || votes, formed || s.HasState
			})
		}
	}
	wg.Wait()
	return yes || !led && named || c.raft.LastIndex() == 0 && !formed && !silent
}
