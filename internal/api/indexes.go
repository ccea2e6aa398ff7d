package api

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"chainmail/admin"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/scan"
)

// Hit is a key that a query of an index has found. Value has the same format as in Item.
type Hit struct {
	Name
	Indexed json.RawMessage `json:"indexed"` // the value under which it was found
	Stamp   string          `json:"stamp"`
	Value   json.RawMessage `json:"value"`
	Error   string          `json:"error,omitempty"` // why Value is null
}

// HitPage is one page of the keys that a query of a secondary index has found, or only their
// count.
type HitPage struct {
	Hits  []Hit  `json:"hits"`
	Next  string `json:"next,omitempty"` // the value of ?after= for the next page; "" after the last
	Count *int   `json:"count,omitempty"`
}

func (h *actorHandlers) listIndexes(ctx context.Context, _ *http.Request, _ NoBody) ([]admin.IndexStatus, error) {
	return h.node.Admin().Indexes(ctx), nil
}

func (h *clusterHandlers) dropIndex(ctx context.Context, r *http.Request, _ NoBody) (struct{}, error) {
	typ, index := r.URL.Query().Get("type"), r.URL.Query().Get("index")
	if !host.IsIndexName(index) || typ == "" || len(typ) > calls.MaxMethodBytes {
		return struct{}{}, problem("bad-request", "give the names of a type and of its index")
	}
	return struct{}{}, h.coord.DropIndex(ctx, typ, index)
}

// find serves a query of a secondary index: one page of the keys whose indexed value equals
// ?value=, or lies between ?from= and ?to=.
func (h *actorHandlers) find(ctx context.Context, r *http.Request, _ NoBody) (HitPage, error) {
	typ, name := r.PathValue("type"), r.PathValue("index")
	t := h.types.custom[typ]
	if t == nil || t.Index(name) == nil {
		unknown := problem("rejected", "member %s has no type %q with an index %q", h.node.ID(), typ, name)
		unknown.Hint = "cluster index status"
		return HitPage{}, h.types.missing(typ, calls.FindPrefix+name, unknown)
	}
	q, err := readFindQuery(t.Index(name), r.URL.Query())
	if err != nil {
		return HitPage{}, err
	}
	q.IsBackward = boolParam(r, "backward", false)
	counts, limit := boolParam(r, "count", false), limitParam(r)
	page := HitPage{Hits: []Hit{}}
	if counts {
		n, err := t.Count(ctx, h.node, q)
		page.Count = &n
		if ctx.Err() != nil { // the error names the replicas that it has last waited for
			return page, slowCountHints.apply(err)
		}
		return page, findHints.apply(err)
	}
	ctx, release := scan.WithPermit(ctx, &h.long.budget.Listings)
	defer release()
	size, last := 0, ""
	for x, err := range t.Find(ctx, h.node, q) {
		if err != nil {
			return page, findHints.apply(err)
		}
		if len(page.Hits) == limit || size > calls.MaxPageBytes {
			page.Next = last
			break
		}
		hit := Hit{Name: MakeName(x.Key), Stamp: x.Stamp}
		if indexed, showErr := q.Index.Show(x.Value); showErr != nil {
			hit.Indexed = json.RawMessage("null")
			err = showErr
		} else {
			hit.Indexed, _ = json.Marshal(indexed) // a string or an integer
			hit.Value, err = h.types.itemValue(typ, x.Pages, detailParam(r))
		}
		if err != nil { // it must not hide the other hits
			hit.Value = json.RawMessage("null")
			hit.Error = err.Error()
		}
		page.Hits = append(page.Hits, hit)
		size = size + len(hit.Value)
		last = x.Cursor
	}
	return page, nil
}

var (
	findHints      = hints{"unavailable": "cluster index status"}
	slowCountHints = hints{"unavailable": "a count reads all hits, so raise the timeout, or see: cluster index status"}
)

func readFindQuery(index *host.Index, v url.Values) (q host.FindQuery, err error) {
	q = host.FindQuery{Index: index, To: strings.Repeat("\xff", host.MaxValueBytes), Cursor: v.Get("after")}
	if v.Has("value") && (v.Has("from") || v.Has("to")) {
		return q, problem("bad-request", `"value" cannot be combined with "from" or "to"`)
	}
	for name, bounds := range map[string][]*string{"value": {&q.From, &q.To}, "from": {&q.From}, "to": {&q.To}} {
		for i := 0; v.Has(name) && i < len(bounds); i++ {
			*bounds[i], err = index.Parse(v.Get(name))
			if err != nil {
				return q, problem("bad-request", "%s: %v", name, err)
			}
		}
	}
	return q, nil
}
