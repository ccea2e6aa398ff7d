package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/internal/disk"
)

// A member acts only on messages from its own cluster. Cluster names, member IDs and addresses do
// not identify a cluster, because two clusters may share all of them. Only the random cluster ID
// does.
//
// A member is bound to a cluster ID when it joins or forms a cluster, and stays bound across
// restarts. From then on, the transport's handshake rejects members of other clusters. Before
// that, the member has no data, and talks only to the cluster that findCluster has chosen, or to
// the one that it is a founder of.

// clusterIDFile is the file in Config.DataDir that holds the cluster ID.
const clusterIDFile = "cluster-id"

// SavedClusterID returns the ID of the cluster that a data directory of a Coordinator is bound to,
// or "" if it is not bound.
func SavedClusterID(dataDir string) (string, error) { return readLine(dataDir, clusterIDFile) }

// readLine returns the content of a small file in a data directory, or "" if there is none.
func readLine(dataDir, name string) (string, error) {
	if dataDir == "" {
		return "", nil
	}
	b, err := os.ReadFile(filepath.Join(dataDir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	line := strings.TrimSpace(string(b))
	// writeLine always writes a line end. A damaged file is usually empty, or full of zeros.
	if err == nil && (len(b) == 0 || strings.ContainsFunc(line, unicode.IsControl)) {
		return "", fmt.Errorf("the file %s in %s is damaged; delete it", name, dataDir)
	}
	return line, err
}

// writeLine writes a small file in a data directory, atomically and durably.
func writeLine(dataDir, name, line string) error {
	return disk.WriteFile(filepath.Join(dataDir, name), []byte(line+"\n"))
}

// identity records which cluster this member belongs to, or is trying to join.
type identity struct {
	mu     sync.Mutex
	bound  string // never changes once it is set
	chosen string // the cluster that an unbound member tries to join
}

// ClusterID returns the ID of the cluster that this member is bound to, or "".
func (c *local) ClusterID() string {
	c.identity.mu.Lock()
	defer c.identity.mu.Unlock()
	return c.identity.bound
}

// Bind durably records the ID of the cluster that this member belongs to. From then on, the member
// rejects peers of other clusters. Bind returns ErrWrongCluster if the member already belongs to
// another one. An empty ID has no effect.
func (c *local) Bind(id string) error {
	c.bindMu.Lock()
	defer c.bindMu.Unlock()
	switch bound := c.ClusterID(); {
	case id == "" || id == bound:
		return nil
	case bound != "":
		return fmt.Errorf("member %s belongs to cluster %s, not to %s: %w", c.cfg.Self.ID, bound, id, ErrWrongCluster)
	}
	// Persist first, so that a restart cannot undo a binding that others have seen.
	if err := c.saveClusterID(id); err != nil {
		return err
	}
	c.identity.mu.Lock()
	c.identity.bound = id
	c.identity.mu.Unlock()
	if c.cfg.Node != nil {
		c.cfg.Node.SetClusterID(id)
	}
	return nil
}

// loadClusterID restores at startup which cluster this member belongs to, from its data directory
// or from Config.ClusterID.
func (c *local) loadClusterID() error {
	saved, err := SavedClusterID(c.cfg.DataDir)
	if err != nil {
		return err
	}
	c.identity.bound = saved
	return c.Bind(c.cfg.ClusterID)
}

func (c *local) saveClusterID(id string) error {
	if c.cfg.DataDir == "" {
		return nil
	}
	if err := writeLine(c.cfg.DataDir, clusterIDFile, id); err != nil {
		return c.unwritable(err)
	}
	return nil
}

// choose records which cluster this member is trying to join, while it belongs to none.
func (c *local) choose(id string) {
	c.identity.mu.Lock()
	defer c.identity.mu.Unlock()
	c.identity.chosen = id
}

// foundersDigest returns a digest of the cluster's initial voters, which tells clusters apart
// before their IDs are known. It hashes the first entry of the Raft log, which lists their IDs and
// addresses. It returns "" if this member does not have that entry.
func (c *local) foundersDigest() string {
	var first raft.Log
	if c.stores.Log.GetLog(bootstrapIndex, &first) != nil {
		return ""
	}
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE(first.Data))
}

// newClusterID returns a random ID for a new cluster. It ends with a digest of the initial voters,
// so that one of them that has not learned the ID yet can tell its own cluster from others.
func (c *local) newClusterID() string { return NewKey()[:24] + c.foundersDigest() }

// knownCluster returns the ID of the cluster that this member belongs to or is trying to join, or
// "".
func (c *local) knownCluster() string {
	c.identity.mu.Lock()
	defer c.identity.mu.Unlock()
	return cmp.Or(c.identity.bound, c.identity.chosen)
}

// isOwnID reports whether a process with a cluster ID may belong to this member's cluster.
func (c *local) isOwnID(id string) bool {
	if bound := c.ClusterID(); bound != "" {
		return id == bound
	}
	if digest := c.foundersDigest(); digest != "" {
		// This member is a founder. The others may not have learned the ID either.
		return id == "" || strings.HasSuffix(id, digest)
	}
	chosen := c.knownCluster()
	return id == chosen || chosen == "" && c.gate.isOpen()
}

// isOwn reports whether s came from a member of this member's cluster.
func (c *local) isOwn(s Status) bool {
	return s.ClusterName == c.cfg.ClusterName && c.isOwnID(s.ClusterID)
}

// checkCluster returns ErrWrongCluster if the peer of a Raft connection belongs to another
// cluster. Otherwise it binds this member to the peer's cluster. The transport's handshake cannot
// make this check while one side is unbound.
func (c *local) checkCluster(peer Peer) error {
	if id := peer.ClusterID(); !c.isOwnID(id) {
		return fmt.Errorf("member %s with cluster ID %q does not belong to the cluster of member %s: %w",
			peer.Member(), id, c.cfg.Self.ID, ErrWrongCluster)
	}
	return c.Bind(peer.ClusterID())
}

// onlyCluster returns the one cluster ID in the given statuses, which are keyed by address, or ""
// if no member is bound. If there are several IDs, it returns an ErrWrongCluster that lists them.
func onlyCluster(members map[string]Status) (string, error) {
	var ids, where []string
	for _, addr := range sortedKeys(members) {
		if s := members[addr]; s.ClusterID != "" {
			ids = append(ids, s.ClusterID)
			where = append(where, fmt.Sprintf("member %s at %s belongs to cluster %s", s.Member, addr, s.ClusterID))
		}
	}
	ids = slices.Compact(ids)
	switch len(ids) {
	case 0:
		return "", nil
	case 1:
		return ids[0], nil
	}
	return "", fmt.Errorf("several clusters answer: %s; "+
		"correct \"retry_join\", or choose one with `cluster join ADDR`: %w",
		strings.Join(where, ", "), ErrWrongCluster)
}

// Generation returns a number that rises with each recovery of the Raft log (see Recover), according
// to the term of the current leader. It returns 0 if this member knows no leader, or if its log was
// given up, because it must then reach the members of the new log.
func (c *local) Generation() uint64 {
	if !c.HasLeader() || c.Placement().Version < c.cfg.MinVersion.Load() {
		return 0
	}
	return membership.Generation(c.raft.CurrentTerm())
}

// probeInterval is how often a member checks whether another cluster answers at its seed
// addresses, Config.RetryJoin.
const probeInterval = 20 * time.Second

// probeSeeds detects seed addresses that lead to another cluster. It periodically connects to
// those in Config.RetryJoin that belong to no listed member, and the transport reports any
// conflict.
func (c *discovery) probeSeeds() {
	for c.sleep(c.ctx, probeInterval) == nil {
		ctx, done := context.WithTimeout(c.ctx, joinTimeout)
		// Ignore lookup errors: a name that does not resolve cannot mislead a new member either.
		seeds, _ := c.seeds(ctx)
		members := c.Placement().Members
		c.statusOf(ctx, slices.DeleteFunc(slices.Clone(seeds.addrs), func(addr string) bool {
			return slices.ContainsFunc(members, func(m membership.Member) bool { return m.Address == addr })
		}))
		done()
	}
}
