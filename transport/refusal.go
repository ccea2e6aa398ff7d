package transport

import (
	"errors"
	"runtime/debug"
)

// Lasting reports whether a person must fix the cause of a refused connection.
func Lasting(err error) bool {
	return errors.Is(err, ErrCertificate) || errors.Is(err, ErrWrongMember) || errors.Is(err, ErrWrongCluster) || errors.Is(err, ErrProtocol) || errors.Is(err, ErrClusterKey) || errors.Is(err, ErrLimit)
}

// logRefusal logs that this member or the other one has refused a connection.
func (t *Transport) logRefusal(message, peer string, err error) {
	if Lasting(err) {
		t.log.Warn(message, "peer", peer, "error", err)
		return
	}
	t.log.Debug(message, "peer", peer, "error", err)
}

// panicked logs a panic with its stack. The connection or request that caused it has ended.
func (t *Transport) panicked(message, peer string, value any) {
	t.log.Error(message, "peer", peer, "error", value, "stack", string(debug.Stack()))
}

// Refused returns why the last attempt to connect to another member failed, if a person must fix
// the cause. Otherwise it returns nil.
func (t *Transport) Refused() error {
	if err := t.refused.Load(); err != nil {
		return *err
	}
	return nil
}
