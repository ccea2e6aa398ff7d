package member

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"chainmail/coordinator"
	"chainmail/transport"
)

// Requests sends the requests of the coordinator over a transport. It converts remote error codes
// back into the coordinator's errors, so that errors.Is matches them.
type Requests struct{ Transport *transport.Transport }

func (r Requests) Request(ctx context.Context, addr string, kind uint8, payload []byte) ([]byte, error) {
	b, _, err := r.Transport.Request(ctx, addr, kind, payload)
	if transport.IsMismatch(err) {
		return nil, fmt.Errorf("%w: %w", coordinator.ErrHandshake, err)
	}
	return b, decodeError(err)
}

func (r Requests) RequestAt(ctx context.Context, addr, member string, kind uint8, payload []byte) ([]byte, error) {
	b, err := r.Transport.RequestAt(ctx, addr, member, kind, payload)
	return b, decodeError(err)
}

// RequestMember sends a request to the member with the given ID and returns its answer. Remote
// errors are converted back, so that errors.Is matches them.
func (s *Self) RequestMember(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) {
	b, err := s.Transport.RequestMember(ctx, member, kind, payload)
	return b, decodeError(err)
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
