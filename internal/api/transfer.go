package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/schema"
	"chainmail/internal/member"
	"chainmail/internal/scan"
	"chainmail/internal/transfer"
	"chainmail/rpc"
)

// This file has both ends of the routes of package transfer.

// portableType returns the type in the path of r, if its keys can be exported and imported. Both bypass the
// application's methods, and the rows have hidden fields. So only an operator may do that.
func (h *actorHandlers) portableType(r *http.Request) (transfer.Type, error) {
	typ := r.PathValue("type")
	if methods[typ] == nil {
		if err := h.auth.authorize(r, route{right: Operate}); err != nil {
			return transfer.Type{}, err
		}
	}
	if !h.types.has(typ) {
		return transfer.Type{}, h.types.missing(typ, "", h.types.unknownType(typ))
	}
	t, err := transfer.TypeOn(member.Of(h.node), typ)
	return t, transferProblem(err)
}

func (h *actorHandlers) columns(_ context.Context, r *http.Request, _ NoBody) ([]schema.Column, error) {
	t, err := h.portableType(r)
	if err != nil {
		return nil, err
	}
	return t.Columns(), nil
}

func (h *actorHandlers) exportRows(ctx context.Context, r *http.Request, _ NoBody) (transfer.RowPage, error) {
	t, err := h.portableType(r)
	if err != nil {
		return transfer.RowPage{}, err
	}
	ctx, release := scan.WithPermit(ctx, &h.long.budget.Listings)
	defer release()
	query := r.URL.Query()
	order := query.Get("order")
	if order != "" && order != "key" && order != "token" {
		return transfer.RowPage{}, problem("bad-request", `"order" is %.64q; write "key" or "token"`, order)
	}
	page, err := t.Export(ctx, transfer.Query{Prefix: query.Get("prefix"), After: query.Get("after"), IsByToken: order == "token"})
	return page, listHints.apply(transferProblem(err))
}

func (h *actorHandlers) importRows(ctx context.Context, r *http.Request, q transfer.ImportRequest) (out transfer.Imported, _ error) {
	if err := h.authorizeImport(r, q.Rows); err != nil {
		return out, err
	}
	t, err := h.portableType(r)
	if err != nil {
		return out, err
	}
	var call calls.Call
	if err := readCallOptions(r, &call); err != nil {
		return out, err
	}
	if err := r.Body.(*meteredBody).reserve(t.ImportBytes(q.Rows)); err != nil {
		return out, err
	}
	x, err := t.NewImporter(ctx, q.ImportOptions, call)
	if err != nil {
		return out, transferProblem(err)
	}
	out, err = x.Import(ctx, q.Rows)
	if err != nil && !q.DryRun {
		return out, partialBatchError(transferProblem(err))
	}
	return out, transferProblem(err)
}

// authorizeImport lets whoever may put the values of kv import them. No method sets another state freely.
func (h *actorHandlers) authorizeImport(r *http.Request, rows []transfer.ImportRow) error {
	if r.PathValue("type") != kinds.KV {
		return h.auth.authorize(r, route{right: Operate})
	}
	for i := range rows { // Options.Allow may decide by the key
		put := rpc.Message{Type: kinds.KV, Key: rows[i].Name().String(), Method: kinds.Put}
		if err := h.auth.authorizeCall(r, put); err != nil {
			return fmt.Errorf("key %q: %w", put.Key, err)
		}
	}
	return nil
}

// transferProblems has the code for each cause of a transfer.Error, and the title and the hint unless they are
// those of the code.
var transferProblems = map[error]Problem{
	transfer.ErrInvalid:        {Code: "bad-request"},
	transfer.ErrNotPortable:    {Code: "rejected", Hint: "cluster help snapshot"},
	transfer.ErrClusterVersion: {Code: "cluster-version", Hint: "upgrade all members, and run: cluster upgrade finalize"},
	transfer.ErrUncheckable:    {Code: "unavailable", Hint: "cluster index status"},
	transfer.ErrOvertaken:      {Code: "compacted", Hint: "export again"},
	transfer.ErrRollout: {Code: "rejected",
		Hint: "end the rollout first, or ask a member with the earlier program; see: cluster status"},
	transfer.ErrUndecodable: {Code: "handler-failed", Title: "Key cannot be decoded",
		Hint: "end a rollout of the type, restore or delete the key, or export the others with a prefix"},
}

// transferProblem converts a transfer.Error to a Problem, and returns other errors unchanged.
func transferProblem(err error) error {
	refusal, ok := errors.AsType[*transfer.Error](err)
	if !ok {
		return err
	}
	known := transferProblems[refusal.Cause]
	p := problem(cmp.Or(known.Code, string(rpc.ClassOf(err))), "%v", err)
	p.Title = cmp.Or(known.Title, p.Title)
	p.Hint = cmp.Or(known.Hint, p.Hint)
	return p
}

// Columns implements transfer.Cluster.
func (c *Client) Columns(ctx context.Context, typ string) ([]schema.Column, error) {
	return ListColumns.At(typ).Call(ctx, c, nil)
}

// ExportPage implements transfer.Cluster.
func (c *Client) ExportPage(ctx context.Context, typ string, q transfer.Query) (page transfer.RowPage, err error) {
	query := url.Values{"prefix": {q.Prefix}, "after": {q.After}}
	if q.IsByToken { // a member before 0.7.0 refuses the parameter
		query.Set("order", "token")
	}
	to := exportRows.At(typ).Query(query)
	err = c.withGrowingTimeout(ctx, firstPageTimeout, pageTimeout, func(ctx context.Context) (err error) {
		page, err = to.Call(ctx, c, nil)
		return err
	})
	return page, err
}

// ImportBatch implements transfer.Cluster. A retry fails once the keys can no longer recognize it; see
// Problem.Expired. With o.Keep, it need not be recognized.
func (c *Client) ImportBatch(ctx context.Context, typ string, rows []json.RawMessage, o transfer.ImportOptions,
) (out transfer.Imported, _ error) {
	in := struct {
		Rows []json.RawMessage `json:"rows"`
		transfer.ImportOptions
	}{rows, o}
	to := importRows.At(typ)
	if o.DryRun {
		to = to.Idempotent()
	}
	for {
		err := to.target.call(ctx, c, in, &out)
		p, isProblem := errors.AsType[*Problem](err)
		// A large row is sent alone, so it is what exceeds the member's limits for a body.
		isLargeRow := len(rows) == 1 && len(rows[0]) > maxBody/2 && typ != kinds.KV
		if isProblem && p.Code == "bad-request" && !IsFromProxy(err) && o.DryRun && isLargeRow {
			return transfer.Imported{Invalid: []transfer.InvalidRow{{Error: "the member refuses the row: " + p.Detail}}}, nil
		}
		if !isProblem || !p.Expired || !o.Keep {
			return out, err
		}
	}
}
