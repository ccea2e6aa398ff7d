package status

import (
	"context"
	"errors"
	"slices"

	"chainmail/admin"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// Explain helps to diagnose a key: it asks every member of the key's replica sets what it knows
// about it. If the key is unavailable, Explanation.Why in the owner's answer has the reason.
func (r *Reporter) Explain(ctx context.Context, typ, key string) ([]admin.Explanation, error) {
	ask := func(ctx context.Context, id string) (admin.Explanation, error) {
		return requestExplain.Call(ctx, r.Member.To(id), protocol.Key{Type: typ, Name: key})
	}
	// This member's own view names the members to ask.
	e, err := ask(ctx, r.ID)
	if err != nil {
		return nil, err
	}
	ctx, done := context.WithTimeout(ctx, fanOutTimeout)
	defer done()
	ids := slices.Concat(e.Replicas, e.Next, []string{e.Owner})
	slices.Sort(ids)
	// The owner is "" if no replica is eligible.
	ids = slices.DeleteFunc(slices.Compact(ids), func(id string) bool { return id == "" })
	all := make([]admin.Explanation, len(ids))
	for i, answer := range syncx.FanOut(ctx, ids, ask) {
		all[i] = answer.Value
		if m, _ := r.Log.Placement().Member(answer.Target); m.StoreMissing { // its answer is about an empty store
			answer.Err = errors.New("its store is missing; see: cluster status")
		}
		if answer.Err != nil {
			// Use this member's view, so that callers can tell whether the silent one is the owner.
			all[i] = admin.Explanation{Member: answer.Target, Error: answer.Err.Error(),
				Version: e.Version, Stage: e.Stage, Owner: e.Owner, Replicas: e.Replicas, Next: e.Next}
		}
	}
	return all, nil
}

func (r *Reporter) localExplanation(ctx context.Context, k protocol.Key) (admin.Explanation, error) {
	var e core.Explanation
	if err := r.Engine.With(ctx, k, func(c *core.Core) { e = c.Explain(k) }); err != nil {
		return admin.Explanation{}, err
	}
	return explanation(r.ID, &e), nil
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
