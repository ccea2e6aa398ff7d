package report

import (
	"context"
	"encoding/json"
	"slices"
	"sync"

	"chainmail/engine/core"
)

// Explanation is one member's view of a key, including the reason if calls to the key are blocked
// there.
type Explanation struct {
	Member string `json:"member"`
	Error  string `json:"error,omitempty"` // why the member did not answer; its copy is unknown then
	core.Explanation
}

// Explain asks every member of a key's replica sets what it knows about the key. If the key is
// unavailable, the field Why of its owner has the reason.
func (r *Reporter) Explain(ctx context.Context, typ, key string) ([]Explanation, error) {
	k := core.Key{Type: typ, Name: key}
	payload, err := json.Marshal(explainRequest{typ, []byte(key)})
	if err != nil {
		return nil, err
	}
	here, err := r.request(ctx, r.ID, kindExplain, payload)
	if err != nil {
		return nil, err
	}
	var e Explanation
	if err := json.Unmarshal(here, &e); err != nil {
		return nil, err
	}
	ctx, done := context.WithTimeout(ctx, fanTimeout)
	defer done()
	ids := slices.Concat(e.Base, e.Next, []string{e.Owner})
	slices.Sort(ids)
	ids = slices.DeleteFunc(slices.Compact(ids), func(id string) bool { return id == "" })
	out := make([]Explanation, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() {
			x := Explanation{Member: id}
			b, err := r.request(ctx, id, kindExplain, payload)
			if err == nil {
				err = json.Unmarshal(b, &x)
			}
			if err != nil {
				x = Explanation{Member: id, Error: err.Error()}
				x.Key, x.Owner, x.Base, x.Next, x.Version = k, e.Owner, e.Base, e.Next, e.Version
			}
			out[i] = x
		})
	}
	wg.Wait()
	return out, nil
}

// explainRequest has the key as bytes, because a JSON string cannot hold keys that are not UTF-8.
type explainRequest struct {
	Type string
	Key  []byte
}
