// Package local runs several members in one process, for examples in which members join, leave or
// die. Each is configured like a member on its own host, but with shorter timeouts.
package local

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"chainmail"
	"chainmail/admin"
)

const (
	heartbeat = 300 * time.Millisecond // a lost leader is replaced within two of them
	downAfter = 600 * time.Millisecond // after it, other members take over the keys of a dead one
	maxVoters = 5                      // the default of Config.Membership.MaxVoters
)

// Start forms a cluster. The first member starts alone, and the others join it as standbys. A single
// change then puts all of them on the ring. cfg is their common configuration.
func Start(ctx context.Context, cfg chainmail.Config, ids ...string) (nodes []*chainmail.Node, err error) {
	defer func() {
		if err != nil {
			Close(nodes)
		}
	}()
	for _, id := range ids {
		n, err := start(ctx, cfg, id, nodes)
		if err != nil {
			return nodes, err
		}
		nodes = append(nodes, n)
		if err := n.WaitReady(ctx); err != nil {
			return nodes, err
		}
	}
	change, err := nodes[0].Coordinator().Submit(ctx, admin.ChangeRequest{Add: ids[1:]})
	if err != nil {
		return nodes, err
	}
	for _, n := range nodes { // each member learns of the end by itself
		if _, err := n.Coordinator().Wait(ctx, change.ID); err != nil {
			return nodes, err
		}
		if err := n.WaitReady(ctx); err != nil {
			return nodes, err
		}
	}
	return nodes, WaitVoters(ctx, nodes[0], min(len(nodes)-1+len(nodes)%2, maxVoters)) // always an odd number
}

func start(ctx context.Context, cfg chainmail.Config, id string, known []*chainmail.Node) (*chainmail.Node, error) {
	cfg.NodeID = id
	cfg.BindAddr = cmp.Or(cfg.BindAddr, "127.0.0.1:0") // any free port
	cfg.Raft.Heartbeat = cmp.Or(cfg.Raft.Heartbeat, heartbeat)
	cfg.Membership.DownAfter = cmp.Or(cfg.Membership.DownAfter, downAfter)
	if len(known) == 0 {
		cfg.BootstrapExpect = 1
	}
	for _, n := range known {
		cfg.RetryJoin = append(slices.Clip(cfg.RetryJoin), n.Addr())
	}
	return chainmail.Start(ctx, cfg)
}

// Close closes members. Some of them may be closed already.
func Close(nodes []*chainmail.Node) {
	for _, n := range nodes {
		n.Close()
	}
}

// WaitVoters waits until the given number of members are Raft voters. The leader promotes them one
// at a time. While there is only one voter, the cluster does not survive its loss.
func WaitVoters(ctx context.Context, n *chainmail.Node, want int) error {
	for {
		voters := 0
		for _, m := range n.Admin().Members(ctx) {
			if m.Role == "voter" && m.Cause == admin.NoCause {
				voters++
			}
		}
		if voters >= want {
			return nil
		}
		select {
		case <-time.After(heartbeat / 10):
		case <-ctx.Done():
			return fmt.Errorf("%d of %d voters: %w", voters, want, ctx.Err())
		}
	}
}
