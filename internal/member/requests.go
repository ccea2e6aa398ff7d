package member

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"chainmail/coordinator"
	"chainmail/internal/peer"
	"chainmail/transport"
)

// Requests sends the requests of the coordinator over a transport. It converts remote error codes
// back into the coordinator's errors, so that errors.Is matches them.
type Requests struct{ Transport *transport.Transport }

// At implements coordinator.Requester.
func (r Requests) At(addr, member string) peer.Destination {
	return func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		if member != "" {
			b, err := r.Transport.RequestAt(ctx, addr, member, kind, payload)
			return b, decodeError(err)
		}
		b, _, err := r.Transport.Request(ctx, addr, kind, payload)
		if transport.IsMismatch(err) {
			return nil, fmt.Errorf("%w: %w", coordinator.ErrHandshake, err)
		}
		return b, decodeError(err)
	}
}

// Mux implements peer.Network. The coordinator has handlers of its own.
func (e *env) Mux() *peer.Mux { return &e.mux }

// To implements peer.Network. Remote errors are converted back, so that errors.Is matches them.
func (e *env) To(member string) peer.Destination {
	if member == e.ID {
		return e.mux.Answer
	}
	return func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		b, err := e.Transport.RequestMember(ctx, member, kind, payload)
		return b, decodeError(err)
	}
}

func decodeError(err error) error {
	var re *transport.RemoteError
	if errors.As(err, &re) {
		if known := coordinator.ErrorOf(re.Code); known != nil {
			what, said := strings.CutSuffix(re.Text, known.Error())
			if !said {
				what += ": "
			}
			return fmt.Errorf("%s%w", what, known)
		}
	}
	if errors.Is(err, transport.ErrWrongCluster) {
		return fmt.Errorf("%w: %w", coordinator.ErrWrongCluster, err)
	}
	return err
}
