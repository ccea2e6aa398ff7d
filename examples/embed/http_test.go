package main

import (
	"net/http"
	"testing"

	"chainmail"
	"chainmail/client"
)

// A call that is running when its member is closed may have taken effect. The status must not
// tell the client that it was not done.
func TestStatusWhenClosedDuringCall(t *testing.T) {
	err := &client.Error{Class: chainmail.ErrUnknownOutcome, Cause: chainmail.ErrClosed}
	if got := statusOf(err); got != http.StatusGatewayTimeout {
		t.Errorf("a call that was running has the status %d", got)
	}
	if got := statusOf(chainmail.ErrClosed); got != http.StatusServiceUnavailable {
		t.Errorf("a call that was not sent has the status %d", got)
	}
}
