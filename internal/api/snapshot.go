package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/batch"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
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

// Restored is the result of restoring a batch of keys.
type Restored = restore.Restored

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
		return problem("bad-request", `"from" (%d) is greater than "last" (%d)`, q.From, q.Last)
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

// RestoreProblem converts the errors of package restore that have a code of their own.
func RestoreProblem(err error) error {
	switch _, isVersion := errors.AsType[*restore.VersionError](err); {
	case isVersion:
		p := problem("cluster-version", "%v", err)
		p.Hint = "upgrade all members, and run: cluster upgrade finalize"
		return p
	case errors.Is(err, restore.ErrPauseEnded):
		return problem("stale", "%v", err)
	case errors.Is(err, restore.ErrLagging):
		return problem("unavailable", "%v", err)
	}
	return err
}

func (h *actorHandlers) restorer() restore.Member {
	m := restore.OnMember(member.Of(h.node), h.node.Admin().Limits().Queued)
	m.Marks = &h.marks
	return m
}

func (h *actorHandlers) beginRestore(ctx context.Context, _ *http.Request, q membership.RunningRestore) (struct{}, error) {
	return struct{}{}, member.Of(h.node).BeginRestore(ctx, q)
}

func (h *actorHandlers) endRestore(ctx context.Context, _ *http.Request, q membership.RunningRestore) (struct{}, error) {
	return struct{}{}, member.Of(h.node).EndRestore(ctx, q.ID)
}

// restore writes a batch of keys from a snapshot. It is safe to repeat.
func (h *actorHandlers) restore(ctx context.Context, r *http.Request, q RestoreRequest) (Restored, error) {
	var call calls.Call
	if err := readCallOptions(r, &call); err != nil {
		return Restored{}, err
	}
	keys, err := snapshot.Unpack(q.Keys, batch.MaxKeys, r.Body.(*meteredBody).reserve)
	if errors.Is(err, snapshot.ErrDamaged) {
		return Restored{}, problem("bad-request", "%v", err)
	} else if err != nil {
		return Restored{}, err
	}
	b := restore.Batch{Keys: keys, Options: q.RestoreOptions, ClusterVersion: q.ClusterVersion.number(), Pause: q.Pause}
	if err := h.restorer().Prepare(ctx, b); err != nil {
		return Restored{}, RestoreProblem(err)
	}
	out, err := h.restorer().WritePrepared(ctx, b, calls.Of(h.node), call)
	// Only with Overwrite could a repeat replace what callers have written meanwhile.
	if err != nil && q.Overwrite && !q.DryRun && !errors.Is(err, restore.ErrPauseEnded) {
		return Restored{}, partialBatchError(err)
	}
	return out, RestoreProblem(err)
}

// firstRestoreTimeout is the timeout of the first attempt to restore a batch.
const firstRestoreTimeout = 10 * time.Second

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
		return readSnapshot.target.call(ctx, c, body, &out)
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
	ctx = WithOneRequest(ctx)
	send := func(ctx context.Context) error {
		out, err = restoreKeys.Call(ctx, c, q)
		return err
	}
	if !o.Overwrite || o.DryRun { // it may then run twice, so it can be repeated for longer than the dedup table lasts
		err = c.withGrowingTimeout(ctx, firstRestoreTimeout, restore.WriteTimeout, send)
		return out, err
	}
	ctx, done := context.WithTimeout(ctx, restore.WriteTimeout)
	defer done()
	err = send(ctx)
	return out, err
}
