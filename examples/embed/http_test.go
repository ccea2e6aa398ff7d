package main

import (
	"net/http"
	"testing"

	"chainmail/rpc"
)

// A call that is running when its member is closed may have taken effect. The status must not
// tell the client that it was not done.
func TestStatusWhenClosedDuringCall(t *testing.T) {
	err := &rpc.Error{Class: rpc.ErrUnknownOutcome, Cause: rpc.ErrClosed}
	if got := statusOf(err); got != http.StatusGatewayTimeout {
		t.Errorf("a call that was running has the status %d", got)
	}
	if got := statusOf(rpc.ErrClosed); got != http.StatusServiceUnavailable {
		t.Errorf("a call that was not sent has the status %d", got)
	}
}
