package scan

import (
	"context"
	"testing"

	"chainmail/internal/actors/calls"
	"chainmail/internal/budget"
	"chainmail/rpc"
)

func TestListingGivesItsPermitBackWhileItPauses(t *testing.T) {
	var listings budget.Account
	listings.SetLimit(calls.MaxPageBytes)
	ctx, release := WithPermit(t.Context(), &listings)
	otherHasRun := make(chan struct{})
	go func() {
		_, release := WithPermit(t.Context(), &listings)
		close(otherHasRun)
		release()
	}()
	err := new(Scanner).retry(ctx, rpc.Error{}, func(ctx context.Context, _ int) error {
		permitOf(ctx).acquire(ctx)
		select {
		case <-otherHasRun:
			return nil
		default:
			return retryLater("the index is being built")
		}
	})
	if release(); err != nil || listings.Used() != 0 {
		t.Errorf("got %v and %d reserved bytes, want neither", err, listings.Used())
	}
}
