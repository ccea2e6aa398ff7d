package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"chainmail/admin"
	"chainmail/engine/kinds"
	"chainmail/engine/protocol"
	"chainmail/internal/calls"
	"chainmail/internal/snapshot"
)

// SnapshotPart is a batch of keys of one type with all their pages, encoded in the format of
// package snapshot.
type SnapshotPart struct {
	Part []byte `json:"part"`
}

// RestoreRequest is a request to restore the keys in one part of a snapshot.
type RestoreRequest struct {
	SnapshotPart
	Overwrite bool `json:"overwrite,omitempty"` // also replace keys whose current state differs
}

// Restored is the result of restoring keys from a snapshot: how many were written, already had the
// same state, or kept a different one.
type Restored struct {
	Written int `json:"written"` // set to the state in the snapshot
	Same    int `json:"same"`    // already had that state
	Kept    int `json:"kept"`    // had a different state, and were kept because Overwrite was not set
}

// Add adds the key counts of o to r, to total the results of several restore requests.
func (r *Restored) Add(o Restored) {
	r.Written = r.Written + o.Written
	r.Same = r.Same + o.Same
	r.Kept = r.Kept + o.Kept
}

// Sum returns the total number of keys.
func (r Restored) Sum() int { return r.Written + r.Same + r.Kept }

// SnapshotRef holds the ID of a snapshot (backup) in progress, with which a client reads its keys
// and ends it.
type SnapshotRef struct {
	Snapshot uint64 `json:"snapshot"`
}

func (h *actorHandlers) beginSnapshot(ctx context.Context, _ *http.Request, _ NoBody) (SnapshotRef, error) {
	id, err := h.node.Admin().BeginSnapshot(ctx)
	return SnapshotRef{id}, err
}

func (h *actorHandlers) endSnapshot(ctx context.Context, _ *http.Request, q SnapshotRef) (struct{}, error) {
	return struct{}{}, h.node.Admin().EndSnapshot(ctx, q.Snapshot)
}

// save serves one part of a snapshot: the keys of ?type= that sort after ?after=.
func (h *actorHandlers) save(ctx context.Context, r *http.Request, _ NoBody) (SnapshotPart, error) {
	q := r.URL.Query()
	id := uintParam(r, "snapshot", 0)
	query := admin.ListQuery{Type: q.Get("type"), After: q.Get("after"), Limit: maxSnapshotKeys, Backup: true, Snapshot: id}
	list, err := h.node.List(ctx, query)
	if err != nil {
		return SnapshotPart{}, listHints.apply(err)
	}
	p := snapshot.Part{Type: q.Get("type"), More: list.More}
	for _, x := range list.Items {
		p.Keys = append(p.Keys, snapshot.Key{Name: x.Key, Stamp: x.Stamp, Pages: x.Pages})
	}
	b, err := p.Append(nil)
	return SnapshotPart{b}, err
}

// maxSnapshotKeys is the maximum number of keys in one part of a snapshot.
const maxSnapshotKeys = 1 << 14

// restore writes the keys of a part of a snapshot. It is safe to repeat.
func (h *actorHandlers) restore(ctx context.Context, r *http.Request, q RestoreRequest) (Restored, error) {
	var call calls.Call
	if err := readCallOptions(r, &call); err != nil {
		return Restored{}, err
	}
	call.CallerKey = "" // it would turn each key into a durable message, and delivery is paused
	p, err := snapshot.ParsePart(q.Part)
	if err != nil {
		return Restored{}, problem("bad-request", "%v", err)
	}
	if !h.types.has(p.Type) && p.Type != protocol.CallType {
		return Restored{}, h.types.missing(p.Type, "", h.types.unknownType(p.Type))
	}
	outcomes := make([]kinds.Restored, len(p.Keys))
	err = h.writeBatch(ctx, len(p.Keys), func(ctx context.Context, i int) (err error) {
		c := call
		c.Key = protocol.Key{Type: p.Type, Name: p.Keys[i].Name}
		outcomes[i], err = calls.Restore(ctx, calls.Of(h.node), c, p.Keys[i].Pages, q.Overwrite)
		return err
	})
	if err != nil && q.Overwrite {
		return Restored{}, partialBatchError(err)
	}
	counts := map[kinds.Restored]int{}
	for _, x := range outcomes {
		counts[x]++
	}
	return Restored{Written: counts[kinds.Written], Same: counts[kinds.Same], Kept: counts[kinds.Kept]}, err
}

const (
	// firstRestoreTimeout is the timeout of the first attempt to restore one part. restoreTimeout
	// is the timeout for all attempts together.
	firstRestoreTimeout = 10 * time.Second
	restoreTimeout      = 2 * time.Minute
)

// Snapshot returns the next part of a snapshot: keys of a type that sort after the key after, with
// all their pages. id is admin.ListQuery.Snapshot.
func (c *Client) Snapshot(ctx context.Context, id uint64, typ, after string) (*snapshot.Part, error) {
	q := url.Values{"type": {typ}, "after": {after}, "snapshot": {fmt.Sprint(id)}}
	var p SnapshotPart
	err := c.withGrowingTimeout(ctx, firstPageTimeout, pageTimeout, func(ctx context.Context) (err error) {
		p, err = savePart.Query(q).Call(ctx, c, nil)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read keys of type %s after %q: %w", typ, after, err)
	}
	return snapshot.ParsePart(p.Part)
}

// Restore restores the keys in one part of a snapshot. Keys whose current state differs are
// replaced only if overwrite is set.
func (c *Client) Restore(ctx context.Context, p *snapshot.Part, overwrite bool) (out Restored, err error) {
	q := RestoreRequest{Overwrite: overwrite}
	q.Part, err = p.Append(nil)
	if err != nil {
		return out, err
	}
	send := func(ctx context.Context) error {
		out, err = restorePart.Call(ctx, c, q)
		return err
	}
	if !overwrite { // without overwrite, a retry with a new idempotency key is harmless
		err = c.withGrowingTimeout(ctx, firstRestoreTimeout, restoreTimeout, send)
		return out, err
	}
	ctx, done := context.WithTimeout(ctx, restoreTimeout)
	defer done()
	err = send(ctx)
	return out, err
}
