package api

import (
	"context"
	"errors"
	"net/http"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/member"
	"chainmail/internal/upgrade"
)

// Erasure is the progress of the last erasure of a key.
type Erasure struct {
	Pending  bool   `json:"pending"`             // false if it is complete, or if the key was never erased
	WaitsFor string `json:"waits_for,omitempty"` // for people
	// NeedsOperator reports that it stays pending until an operator does what WaitsFor says.
	NeedsOperator bool `json:"needs_operator,omitempty"`
}

// checkErasureVersion refuses a request that the owner's binary may not know.
func (h *actorHandlers) checkErasureVersion() error {
	if calls.Of(h.node).Placement().Cluster() < upgrade.Erasure {
		return problem("rejected", "%s", host.EraseNeedsUpgrade)
	}
	return nil
}

func (h *actorHandlers) erase(ctx context.Context, r *http.Request, _ NoBody) (struct{}, error) {
	if err := h.checkErasureVersion(); err != nil {
		return struct{}{}, err
	}
	return struct{}{}, h.removeKey(ctx, r, protocol.EraseMethod, "erase")
}

func (h *actorHandlers) getErasure(ctx context.Context, r *http.Request, _ NoBody) (Erasure, error) {
	key, err := h.keyInPath(r)
	if err == nil {
		err = h.checkErasureVersion()
	}
	if err != nil {
		return Erasure{}, err
	}
	waitsFor, err := member.Of(h.node).Host.ErasureWaitsFor(ctx, key)
	if errors.Is(err, host.ErrNeedsOperator) {
		return Erasure{Pending: true, WaitsFor: waitsFor, NeedsOperator: true}, nil
	}
	return Erasure{Pending: waitsFor != "", WaitsFor: waitsFor}, err
}
