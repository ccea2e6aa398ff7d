package transport

import (
	"errors"
	"fmt"

	"chainmail/internal/localuser"
)

// checkUser returns an error if the peer has no credentials, and is another user of this machine;
// see Config.OwnUserOnly. The refusal is ErrClusterKey, because a key is the remedy.
func (h *handshake) checkUser() error {
	cfg := &h.t.cfg
	authenticatesLater := h.peer.class == ClassClient && cfg.AnyClient != nil
	if !cfg.OwnUserOnly || cfg.TLS != nil || len(cfg.ClusterKeys) > 0 || authenticatesLater {
		return nil
	}
	err := localuser.Check(h.raw)
	if errors.Is(err, localuser.ErrOtherUser) {
		return fmt.Errorf(`member %s: %w; run both as one user, or give both the same "cluster_key_file" `+
			"(in Go: ClusterKeys): %w", cfg.Identity().Member, err, ErrClusterKey)
	}
	return err
}
