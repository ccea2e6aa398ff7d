package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/batch"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/snapshot"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// SnapshotPageRequest asks for a page of a snapshot. See snapshot.Query.
type SnapshotPageRequest struct {
	Snapshot uint64   `json:"snapshot,omitempty"`
	Types    []string `json:"types,omitempty"`
	From     uint64   `json:"from,string"`
	FromType string   `json:"from_type,omitempty"`
	FromKey  []byte   `json:"from_key,omitempty"`
	Last     uint64   `json:"last,string"`
	Known    []byte   `json:"known,omitempty"` // see snapshot.AppendFingerprints

	ListsRuns bool            `json:"lists_runs,omitempty"`
	IsRun     bool            `json:"is_run,omitempty"`
	Kept      []snapshot.Span `json:"kept,omitempty"`

	// ClusterVersion is that of the snapshot's file; see pageVersion.
	ClusterVersion pageVersion `json:"cluster_version,omitempty"`
}

// body returns what a client sends for q. From upgrade.PackedSums on, that has the type binaryMedia: a line with
// the JSON, and then the bytes of Known. Decoding those from JSON would take longer than comparing them.
func (q SnapshotPageRequest) body() (any, error) {
	known := q.Known
	if len(known) == 0 || q.ClusterVersion.number() < upgrade.PackedSums {
		return q, nil
	}
	q.Known = nil
	line, err := json.Marshal(q)
	return binaryBody(slices.Concat(line, []byte("\n"), known)), err
}

// readPageRequest decodes the result of SnapshotPageRequest.body.
func readPageRequest(r *http.Request) (q SnapshotPageRequest, err error) {
	if r.Header.Get("Content-Type") != binaryMedia {
		err = readBody(r, &q)
		return q, err
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return q, problem("bad-request", "the body cannot be read: %v", err)
	}
	line, known, _ := bytes.Cut(body, []byte("\n"))
	r.Body.(*meteredBody).replace(bytes.NewReader(line))
	err = readBody(r, &q)
	q.Known = append(q.Known, known...)
	return q, err
}

// pageVersion is the cluster version of the pages that a request reads or writes. Version 1 is sent
// as 0 and left out, because Chainmail 0.1.0 does not send the field, and refuses it.
type pageVersion int

func newPageVersion(clusterVersion int) pageVersion {
	if clusterVersion == 1 {
		return 0
	}
	return pageVersion(clusterVersion)
}

func (v pageVersion) number() int { return max(int(v), 1) }

// RestoreRequest is a request to restore a batch of keys from a snapshot.
type RestoreRequest struct {
	Keys []byte `json:"keys"` // see snapshot.Pack
	RestoreOptions
	// ClusterVersion is that of the snapshot's file; see pageVersion.
	ClusterVersion pageVersion `json:"cluster_version,omitempty"`
	// Pause is the ID of a membership.RunningRestore, or "". If that has ended, no key is written.
	Pause string `json:"pause,omitempty"`
}

// RestoreOptions say what a restore may do.
type RestoreOptions = kinds.RestoreOptions

// Restored is the result of restoring keys from a snapshot: how many were written, already had the
// same state, or kept a different one.
type Restored struct {
	Written int `json:"written"` // set to the state in the snapshot
	Same    int `json:"same"`    // already had that state
	// Kept has the indexes of the keys that have a different state, and were kept because Overwrite was
	// not set or DryRun was.
	Kept []int `json:"kept,omitempty"`
}

// SnapshotRef holds the ID of a snapshot (backup) in progress, with which a client reads its keys
// and ends it.
type SnapshotRef struct {
	Snapshot uint64 `json:"snapshot"`
}

func (h *actorHandlers) beginSnapshot(ctx context.Context, _ *http.Request, _ NoBody) (SnapshotRef, error) {
	id, err := member.Of(h.node).BeginSnapshot(ctx)
	return SnapshotRef{id}, err
}

func (h *actorHandlers) endSnapshot(ctx context.Context, _ *http.Request, q SnapshotRef) (struct{}, error) {
	return struct{}{}, member.Of(h.node).EndSnapshot(ctx, q.Snapshot)
}

// save serves one page of a snapshot. It is binary, because base64 in JSON would take more processor
// time than reading the keys.
func (h *actorHandlers) save(w http.ResponseWriter, r *http.Request) error {
	q, err := readPageRequest(r)
	if err != nil {
		return err
	}
	known, err := snapshot.ParseFingerprints(q.Known)
	if err != nil {
		return problem("bad-request", "%v", err)
	}
	if q.From > q.Last {
		return problem("bad-request", "from is %d, which is after last, %d", q.From, q.Last)
	}
	ctx, done, err := requestContext(r)
	if err != nil {
		return err
	}
	defer done()
	from := raw.SnapshotCursor{Token: q.From, Type: q.FromType, Key: string(q.FromKey)}
	page, err := member.Of(h.node).Scanner.ReadChanges(ctx, snapshot.Query{
		SnapshotQuery: raw.SnapshotQuery{Snapshot: q.Snapshot, Types: q.Types, From: from},
		Last:          ring.Token(q.Last), Known: known, ListsRuns: q.ListsRuns, IsRun: q.IsRun, Kept: q.Kept,
	})
	if err != nil {
		return listHints.apply(err)
	}
	// This comes after the read, because an upgrade may have been finalized during it.
	if now := coordinator.Of(h.node).Placement().Cluster(); now > q.ClusterVersion.number() {
		p := problem("cluster-version", "the cluster has version %d, and the file would say %d",
			now, q.ClusterVersion.number())
		p.Hint = "save the snapshot again, with the binary that the members run"
		return p
	}
	return sendBody(h.long.budget, w, r, http.StatusOK, binaryMedia, page.Append(nil))
}

// CheckRestore returns an error unless a cluster with the cluster version have may store pages of
// the version want.
func CheckRestore(want, have int) error {
	if want <= have {
		return nil
	}
	p := problem("cluster-version", "nothing was restored, because the snapshot needs cluster version %d, "+
		"and the cluster has version %d", want, have)
	p.Hint = "upgrade all members, and run: cluster upgrade finalize"
	return p
}

// checkPageVersion is CheckRestore for this cluster.
func (h *actorHandlers) checkPageVersion(ctx context.Context, want int) error {
	log := coordinator.Of(h.node)
	if want <= log.Placement().Cluster() {
		return nil
	}
	// A member that has just started has not applied its Raft log yet.
	p, err := log.LeaderPlacement(ctx)
	if err != nil {
		return problem("unavailable", "member %s cannot learn the cluster version: %v", h.node.ID(), err)
	}
	return CheckRestore(want, p.Cluster())
}

func (h *actorHandlers) beginRestore(ctx context.Context, _ *http.Request, q membership.RunningRestore) (struct{}, error) {
	return struct{}{}, member.Of(h.node).BeginRestore(ctx, q)
}

func (h *actorHandlers) endRestore(ctx context.Context, _ *http.Request, q membership.RunningRestore) (struct{}, error) {
	return struct{}{}, member.Of(h.node).EndRestore(ctx, q.ID)
}

// checkPause returns an error if a restore has lost its pause. Messages would then reach keys that it overwrites.
func (h *actorHandlers) checkPause(ctx context.Context, id string) error {
	log := coordinator.Of(h.node)
	if id == "" || log.Placement().Delivery.HasRestore(id) {
		return nil
	}
	p, err := log.LeaderPlacement(ctx) // this member's may not have the pause yet
	switch {
	case err != nil:
		return problem("unavailable", "member %s cannot learn whether delivery is paused: %v", h.node.ID(), err)
	case !p.Delivery.HasRestore(id):
		return problem("stale", "an operator has resumed delivery, or another restore of the same keys has begun")
	}
	return nil
}

// restore writes a batch of keys from a snapshot. It is safe to repeat.
func (h *actorHandlers) restore(ctx context.Context, r *http.Request, q RestoreRequest) (Restored, error) {
	if err := h.checkPageVersion(ctx, q.ClusterVersion.number()); err != nil {
		return Restored{}, err
	}
	if err := h.checkPause(ctx, q.Pause); err != nil {
		return Restored{}, err
	}
	var call calls.Call
	if err := readCallOptions(r, &call); err != nil {
		return Restored{}, err
	}
	if q.DryRun {
		call = calls.Call{} // a request ID would be written to each key's dedup table
	}
	keys, err := snapshot.Unpack(q.Keys, batch.MaxKeys)
	if err != nil {
		return Restored{}, problem("bad-request", "%v", err)
	}
	for _, k := range keys {
		// No program registers the types of records, but every member can store them.
		typ := protocol.Key{Type: k.Type}.Actor().Type
		if !h.types.has(typ) && typ != protocol.OutcomeType {
			return Restored{}, h.types.missing(typ, "", h.types.unknownType(typ))
		}
	}
	if !q.DryRun {
		if err := announceImports(ctx, member.Of(h.node), keys); err != nil {
			return Restored{}, err
		}
	}
	outcomes := make([]kinds.Restored, len(keys))
	err = batch.Write(ctx, h.node.Admin().Limits().Queued, len(keys), func(ctx context.Context, i int) (err error) {
		c := call
		c.Key = protocol.Key{Type: keys[i].Type, Name: keys[i].Key}
		outcomes[i], err = calls.Restore(ctx, calls.Of(h.node), c, keys[i].Pages, q.RestoreOptions)
		return err
	})
	// Only with Overwrite could a repeat replace what callers have written meanwhile.
	if err != nil && q.Overwrite && !q.DryRun {
		return Restored{}, partialBatchError(err)
	}
	var out Restored
	for i, x := range outcomes {
		switch x {
		case kinds.Written:
			out.Written++
		case kinds.Same:
			out.Same++
		case kinds.Kept:
			out.Kept = append(out.Kept, i)
		}
	}
	return out, err
}

// announceImports makes all owners look for the imported records among keys, until those expire.
func announceImports(ctx context.Context, self *member.Self, keys []snapshot.Key) error {
	var until due.Wall
	for _, k := range keys {
		if dedup.IsImported(k.Type, k.Key) {
			until = max(until, dedup.ImportExpiresAt(k.Pages, due.Wall(self.Wall())))
		}
	}
	if uint64(until) <= self.Coordinator.Placement().Delivery.ImportsUntil {
		return nil
	}
	// Without the added hour, most batches would need a new placement.
	return self.ControlDelivery(ctx, membership.DeliveryCommand{ImportsUntil: uint64(until.Add(time.Hour))})
}

const (
	// firstRestoreTimeout is the timeout of the first attempt to restore a batch. restoreTimeout
	// is the timeout for all attempts together.
	firstRestoreTimeout = 10 * time.Second
	restoreTimeout      = 2 * time.Minute
)

// Snapshot returns a page of a snapshot. It fails if the cluster has a higher version than the given one.
func (c *Client) Snapshot(ctx context.Context, q snapshot.Query, clusterVersion int) (snapshot.Page, error) {
	in := SnapshotPageRequest{Snapshot: q.Snapshot, Types: q.Types, Last: uint64(q.Last),
		From: q.From.Token, FromType: q.From.Type, FromKey: []byte(q.From.Key),
		Known: snapshot.AppendFingerprints(nil, q.Known), ClusterVersion: newPageVersion(clusterVersion),
		ListsRuns: q.ListsRuns, IsRun: q.IsRun, Kept: q.Kept}
	body, err := in.body()
	if err != nil {
		return snapshot.Page{}, err
	}
	var out binaryBody
	err = c.withGrowingTimeout(ctx, firstPageTimeout, pageTimeout, func(ctx context.Context) error {
		return readSnapshot.callInto(ctx, c, body, &out)
	})
	if err != nil {
		return snapshot.Page{}, fmt.Errorf("read the keys from token %016x: %w", q.From.Token, err)
	}
	return snapshot.ParsePage(out)
}

// Restore restores a batch of keys from a snapshot with the given cluster version, as far as o allows.
// For pause, see RestoreRequest.
func (c *Client) Restore(ctx context.Context, keys []snapshot.Key, clusterVersion int, pause string, o RestoreOptions,
) (out Restored, err error) {
	q := RestoreRequest{Keys: snapshot.Pack(keys), RestoreOptions: o, ClusterVersion: newPageVersion(clusterVersion), Pause: pause}
	request := sharedRequest{id: coordinator.NewKey()}
	send := func(ctx context.Context) error {
		out, err = restoreKeys.Call(context.WithValue(ctx, sharedRequestKey{}, request), c, q)
		request.isRepeat = true
		return err
	}
	if !o.Overwrite || o.DryRun { // it may then run twice, so it can be repeated for longer than the dedup table lasts
		err = c.withGrowingTimeout(ctx, firstRestoreTimeout, restoreTimeout, send)
		return out, err
	}
	ctx, done := context.WithTimeout(ctx, restoreTimeout)
	defer done()
	err = send(ctx)
	return out, err
}
