package status

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"chainmail/admin"
	"chainmail/engine/core"
	"chainmail/internal/syncx"
)

// Explain helps to diagnose a key: it asks every member of the key's replica sets what it knows
// about it. If the key is unavailable, Explanation.Why in the owner's answer has the reason.
func (r *Reporter) Explain(ctx context.Context, typ, key string) ([]admin.Explanation, error) {
	payload, err := json.Marshal(explainRequest{typ, []byte(key)})
	if err != nil {
		return nil, err
	}
	var e admin.Explanation
	if err := r.requestJSON(ctx, r.ID, kindExplain, payload, &e); err != nil {
		return nil, err
	}
	ctx, done := context.WithTimeout(ctx, fanOutTimeout)
	defer done()
	ids := slices.Concat(e.Replicas, e.Next, []string{e.Owner})
	slices.Sort(ids)
	ids = slices.DeleteFunc(slices.Compact(ids), func(id string) bool { return id == "" })
	return syncx.FanOut(ids, func(id string) admin.Explanation {
		x := admin.Explanation{Member: id}
		err := r.requestJSON(ctx, id, kindExplain, payload, &x)
		if m, _ := r.Log.Placement().Member(id); m.StoreMissing { // its answer is about an empty store
			err = errors.New("its store is missing; see: cluster status")
		}
		if err != nil {
			return admin.Explanation{Member: id, Error: err.Error(),
				Version: e.Version, Stage: e.Stage, Owner: e.Owner, Replicas: e.Replicas, Next: e.Next}
		}
		return x
	}), nil
}

// explainRequest asks a member what it knows about a key, for diagnosis. The key is in bytes,
// because a JSON string cannot hold keys that are not UTF-8.
type explainRequest struct {
	Type string
	Key  []byte
}

func explanation(member string, e *core.Explanation) admin.Explanation {
	x := admin.Explanation{Member: member, Version: e.Version, Stage: e.Stage.String(), Owner: e.Owner, Destination: e.Destination,
		Replicas: e.Base, Next: e.Next, Pages: e.Pages, Filled: e.Filled,
		Activation: e.Activation, Waiting: e.Waiting, Why: e.Why, Blocked: e.IsBlocked}
	if e.Copy.Promised.Member != "" { // without a member, it is only the lower bound for all keys of the range
		x.Promised = e.Copy.Promised.String()
	}
	if !e.Copy.Stamp.IsZero() {
		x.Stamp = e.Copy.Stamp.String()
	}
	return x
}
