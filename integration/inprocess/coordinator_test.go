package inprocess

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// Wait returns when a change has ended, also on a member that the change removes. It reports an abort, an
// unknown change, the end of its context and a closed node as errors.
func TestCoordinatorWait(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var used atomic.Uint64
		c := chainmailtest.New(t, chainmailtest.Options{Members: 5, Config: useMemory(1, &used)})
		ctx, co := t.Context(), c.Node(0).Coordinator()
		for i := range 20 {
			if _, err := c.Node(0).KV().Put(ctx, fmt.Sprint(i), []byte("v")); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := co.Wait(ctx, "c-0"); !errors.Is(err, chainmail.ErrRefused) {
			t.Errorf("an unknown change: got %v, want ErrRefused", err)
		}

		used.Store(97) // member 1 copies nothing, so the change cannot end
		time.Sleep(2 * time.Second)
		request := admin.ChangeRequest{Remove: []string{c.Node(4).ID()}}
		change, err := co.Submit(ctx, request)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := co.Wait(withTimeout(t, 3*time.Second), ""); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a blocked change: got %v, want context.DeadlineExceeded", err)
		}
		closed, closing := make(chan error), c.Node(3).Coordinator()
		go func() { _, err := closing.Wait(ctx, change.ID); closed <- err }()
		synctest.Wait()
		c.Stop(3)
		if err := <-closed; !errors.Is(err, rpc.ErrClosed) {
			t.Errorf("a closed node: got %v, want rpc.ErrClosed", err)
		}
		if _, err := co.Abort(ctx, change.ID); err != nil {
			t.Fatal(err)
		}
		if got, err := co.Wait(ctx, change.ID); !errors.Is(err, chainmail.ErrAborted) || got.Outcome != admin.Aborted {
			t.Errorf("an aborted change: got %s, %v, want ErrAborted", got.Outcome, err)
		}

		used.Store(0)
		c.Restart(3)
		leaving := c.Node(4).Coordinator()
		if change, err = leaving.Submit(ctx, request); err == nil {
			change, err = leaving.Wait(ctx, change.ID)
		}
		if err != nil || change.Outcome != admin.Done {
			t.Errorf("got %s, %v, want a change that is done", change.Outcome, err)
		}
	})
}
