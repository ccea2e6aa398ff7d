package client_test

import (
	"context"
	"errors"
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/rpc"
	"chainmail/transport"
)

// The cause of a cancellation may be the error of another call. It says nothing about this one.
func TestCauseOfACancellationIsNoClass(t *testing.T) {
	t.Parallel()
	typ := actor.NewType("account", actor.Options[account]{})
	running := make(chan chan struct{})
	book := actor.Handle(typ, "book", func(_ context.Context, s *account, n int) (int, error) {
		goOn := make(chan struct{})
		running <- goOn
		<-goOn
		s.Balance += n
		return s.Balance, nil
	})
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}}).Client()
	for _, cause := range []error{transport.ErrUnreachable, transport.ErrClosed, transport.ErrBusy, transport.ErrTooBig} {
		ctx, cancel := context.WithCancelCause(t.Context())
		failed := make(chan error)
		go func() { _, err := book.Ask(ctx, c, "k", 1); failed <- err }()
		goOn := <-running
		cancel(cause)
		if err := <-failed; !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("with the cause %q: %v", cause, err)
		}
		close(goOn)
	}
}
