package transport

import (
	"errors"
	"fmt"
	"slices"
)

// Errors of a Transport. When a handshake is refused, the reason is sent to the peer as a code
// (see refusals), so errors.Is matches it on both sides.
var (
	ErrClosed        = errors.New("transport is closed")
	ErrBusy          = errors.New("send queue is full")
	ErrUnknownMember = errors.New("address of the member is unknown")
	ErrUnreachable   = errors.New("member cannot be reached")
	ErrFrame         = errors.New("bad frame")
	ErrStarting      = errors.New("member does not serve")
	ErrTooBig        = fmt.Errorf("%w: it is too big", ErrFrame) // the frame was not sent

	ErrProtocol     = errors.New("no protocol version in common")
	ErrWrongCluster = errors.New("another cluster")
	ErrNoCluster    = errors.New("cluster is not formed yet")
	ErrRingDiverged = errors.New("rings differ at the same placement version")
	ErrRemoved      = errors.New("incarnation was removed from the cluster")
	ErrWrongMember  = errors.New("wrong member")
	ErrLimit        = errors.New("too many connections")
	ErrRevoked      = errors.New("revoked by an operator")
	ErrClusterKey   = errors.New("no cluster key in common")
	ErrUnlisted     = errors.New("the log does not list it; it has to join first")

	// ErrCertificate means that the TLS handshake rejected the certificate of either side. It
	// needs no refusal code, because TLS itself informs the peer.
	ErrCertificate = errors.New("certificate is not accepted")
)

// errBadMagic means that the peer is some other program.
var errBadMagic = fmt.Errorf("%w: not the cluster protocol", ErrFrame)

// refusals maps the wire codes with which a listener refuses a handshake to their errors.
var refusals = map[uint16]error{
	1: ErrProtocol, 2: ErrWrongCluster, 3: ErrNoCluster, 4: ErrRingDiverged, 5: ErrRemoved, 6: ErrWrongMember,
	7: ErrLimit, 8: ErrFrame, 9: ErrRevoked, 10: ErrUnlisted, 11: ErrClusterKey,
}

// codeOf returns the wire code with which a handshake is refused because of err, or 0 if err has
// none.
func codeOf(err error) uint16 {
	for c, e := range refusals {
		if errors.Is(err, e) {
			return c
		}
	}
	return 0
}

// isRefusal reports whether err means that one side of a handshake refused the other, as opposed to
// a network error.
func isRefusal(err error) bool { return codeOf(err) != 0 }

// isPermanent reports whether err is a refusal that redialing soon is unlikely to fix.
func isPermanent(err error) bool {
	return isAny(err, ErrProtocol, ErrWrongCluster, ErrRingDiverged, ErrRemoved, ErrRevoked, ErrClusterKey)
}

// isAny reports whether err matches one of the targets.
func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// RemoteError is an error that the handler of another member has returned for a request.
type RemoteError struct {
	Code uint16
	Text string
}

// Error returns the code and the text.
func (e *RemoteError) Error() string { return fmt.Sprintf("remote error %d: %s", e.Code, e.Text) }

// Is reports whether target is a *RemoteError with the same code.
func (e *RemoteError) Is(target error) bool {
	other, ok := target.(*RemoteError)
	return ok && other.Code == e.Code
}
