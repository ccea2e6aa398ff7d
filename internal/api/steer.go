package api

import (
	"context"
	"net/http"
	"net/url"
)

func (h *clusterHandlers) cordon(ctx context.Context, r *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.coord.Cordon(ctx, r.URL.Query().Get(memberParameter.name))
}

func (h *clusterHandlers) uncordon(ctx context.Context, r *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.coord.Uncordon(ctx, r.URL.Query().Get(memberParameter.name))
}

func (h *clusterHandlers) setOwner(ctx context.Context, r *http.Request, _ NoBody) (struct{}, error) {
	typ, key, err := typeAndKeyParams(r)
	if err != nil {
		return struct{}{}, err
	}
	err = h.node.Coordinator().SetOwner(ctx, typ, key, r.URL.Query().Get("member"))
	return struct{}{}, hints{"invalid": "cluster actors schema; cluster ring locate TYPE KEY"}.apply(err)
}

func (h *clusterHandlers) enableBalancer(ctx context.Context, _ *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.coord.EnableBalancer(ctx)
}

func (h *clusterHandlers) disableBalancer(ctx context.Context, _ *http.Request, _ NoBody) (struct{}, error) {
	return struct{}{}, h.coord.DisableBalancer(ctx)
}

// Cordon implements chainmail.Coordinator.
func (c *Client) Cordon(ctx context.Context, member string) error {
	_, err := cordon.Query(url.Values{"member": {member}}).Call(ctx, c, nil)
	return err
}

// Uncordon implements chainmail.Coordinator.
func (c *Client) Uncordon(ctx context.Context, member string) error {
	_, err := uncordon.Query(url.Values{"member": {member}}).Call(ctx, c, nil)
	return err
}

// SetOwner implements chainmail.Coordinator.
func (c *Client) SetOwner(ctx context.Context, typ, key, member string) error {
	_, err := setOwner.Query(url.Values{"type": {typ}, "key": {key}, "member": {member}}).Call(ctx, c, nil)
	return err
}

// EnableBalancer implements chainmail.Coordinator.
func (c *Client) EnableBalancer(ctx context.Context) error {
	_, err := enableBalancer.Call(ctx, c, nil)
	return err
}

// DisableBalancer implements chainmail.Coordinator.
func (c *Client) DisableBalancer(ctx context.Context) error {
	_, err := disableBalancer.Call(ctx, c, nil)
	return err
}
