package coordinator

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
)

// BootstrapFrom is like Bootstrap, but the cluster begins with the keys of a snapshot. It returns before they are
// loaded; see membership.Founding. Until the leader has verified a snapshot, another call replaces it. If the leader
// cannot use it, Bootstrap without ifNeeded forms an empty cluster. Config.Init.From takes the place of a zero from.
func (c *Coordinator) BootstrapFrom(ctx context.Context, voters map[string]string, from membership.Source, ifNeeded bool) error {
	configured := c.cfg.Init.From
	from = cmp.Or(from, configured)
	if configured != (membership.Source{}) && from != configured && !ifNeeded { // the leader would put it back
		return &Refusal{membership.Result{Code: membership.CodeInvalid, Text: "member " + c.cfg.Self.ID +
			` is configured to begin with another snapshot; change its "bootstrap_from" and "bootstrap_as_of", or name no snapshot`}}
	}
	err := c.awaitAndBootstrap(ctx, voters, from)
	hasSource := from != membership.Source{}
	if noted, _ := c.notedSource(); isAlreadyFormed(err) && (hasSource || noted != membership.Source{}) {
		// After a restart, only a leader tells whether the cluster still waits for its snapshot.
		for len(c.Placement().Base) == 0 && !c.HasLeader() && c.sleep(ctx, retryPause) == nil {
		}
		c.CatchUp(ctx)
	}
	p := c.Placement()
	keepsSource := ifNeeded && (!hasSource || p.Founding.IsPlanned())
	if isAlreadyFormed(err) && p.IsFounding() && !keepsSource {
		err = c.Found(ctx, membership.FoundingCommand{From: from})
	}
	if err == nil || ifNeeded && isAlreadyFormed(err) {
		return nil
	}
	return fmt.Errorf("bootstrap on member %s: %w", c.cfg.Self.ID, err)
}

// sumOf returns a checksum of a source, which is 0 only for the zero one.
func sumOf(from membership.Source) uint32 {
	if from == (membership.Source{}) {
		return 0
	}
	return crc32.ChecksumIEEE(fmt.Append(nil, from.AsOf, from.Location)) | 1
}

// checkSources returns ErrWrongVoter if another voter is configured with a snapshot other than from. One outdated
// configuration must not form an empty cluster, which would serve the keys of that snapshot as missing. statuses
// has the voters by their addresses.
func (c *local) checkSources(voters map[string]string, statuses map[string]Status, from membership.Source) error {
	for _, id := range sortedKeys(voters) {
		if sum := statuses[voters[id]].SourceSum; id != c.cfg.Self.ID && sum != 0 && sum != sumOf(from) {
			return wrongVoter(id, voters[id], `it is configured to begin with a snapshot that member %s does not name; `+
				`give all voters the same "bootstrap_from" and "bootstrap_as_of"`, c.cfg.Self.ID)
		}
	}
	return nil
}

// Found commits a step of a bootstrap from a snapshot, and waits until this member knows of it.
func (c *Coordinator) Found(ctx context.Context, cmd membership.FoundingCommand) error {
	err := c.commit(ctx, "found the cluster", membership.Command{Founding: &cmd})
	c.CatchUp(ctx)
	return err
}

// noteSource puts the source into the first entry of the next bootstrap. A leader that did not know of it would
// form an empty cluster.
func (c *local) noteSource(from membership.Source) (err error) {
	var note []byte
	if from != (membership.Source{}) {
		note, err = json.Marshal(from)
	}
	c.stores.Log.SetNote(note)
	return err
}

func (c *local) notedSource() (from membership.Source, _ error) {
	note, err := c.stores.Log.Note()
	if errors.Is(err, raft.ErrLogNotFound) || err == nil && len(note) == 0 { // a recovered log begins later
		return from, nil
	}
	if err == nil {
		err = json.Unmarshal(note, &from)
	}
	return from, err
}

// initCluster proposes the first commands of a new cluster, one per call: Init and then, once all
// initial voters have registered and loaded their copies, the change that puts them on the ring.
func (c *leader) initCluster(p *membership.Placement) {
	if p.ClusterID == "" {
		c.proposeInit()
		return
	}
	isUnregistered := func(id string) bool {
		_, listed := p.Member(id)
		return !listed
	}
	// A first ring without all founders would store too few copies of each key.
	if len(p.Founders) == 0 || slices.ContainsFunc(p.Founders, isUnregistered) {
		return
	}
	// A founder that is gone may have lost what it has loaded. Before the first ring, it can load that again.
	if p.IsFounding() && (!p.IsLoaded() || slices.ContainsFunc(p.Founders, c.isUnreachable)) {
		c.superviseFounding(p)
		return
	}
	q := membership.ChangeCommand{Add: p.Founders, ExpectVersion: p.Version, Key: membership.FirstRingKey,
		By: c.cfg.Self.ID, Why: "first members"}
	c.tryPropose("place the first members", membership.Command{Change: &q})
}

func (c *leader) proposeInit() {
	noted, err := c.notedSource()
	if err != nil {
		c.warn("read the first entry", err)
		return
	}
	init := c.cfg.Init
	init.ClusterID = c.newClusterID()
	rand.Read(init.SumKey[:])
	init.Founders = sortedKeys(c.Status().voters())
	init.From = cmp.Or(init.From, noted)
	init.ClusterVersion = c.cfg.Self.Supports.Oldest
	if init.From != (membership.Source{}) {
		init.ClusterVersion = max(c.cfg.Self.Supports.Oldest, upgrade.Founding)
	}
	c.tryPropose("form the cluster", membership.Command{Init: &init})
}

func (c *leader) superviseFounding(p *membership.Placement) {
	// An operator corrects the setting by a restart.
	if from := c.cfg.Init.From; from != (membership.Source{}) && from != p.Founding.From && !p.Founding.IsPlanned() {
		c.tryPropose("request the snapshot", membership.Command{Founding: &membership.FoundingCommand{From: from}})
	}
	// A load may take long. A founder that has lost its disk needs its vote back before the next one does.
	c.reconcileServers(p.AsFounded())
}
