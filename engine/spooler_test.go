package engine

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
)

// ingestionLog is a Store that records its ingestions. The spools of all shards but 0 have tables.
type ingestionLog struct {
	Store
	began   time.Time
	failure error
	events  []string
}

func (*ingestionLog) Spool(context.Context, int, []protocol.Put, func()) (protocol.SpoolSize, error) {
	return protocol.SpoolSize{}, nil
}

func (*ingestionLog) Seal(_ context.Context, shard int, _ func()) (bool, error) {
	return shard != 0, nil
}

func (l *ingestionLog) Ingest(_ context.Context, shards []int) error {
	l.events = append(l.events, fmt.Sprint(shards, " after ", time.Since(l.began)))
	return l.failure
}

func TestSpoolerIngestsTablesTogether(t *testing.T) {
	for _, x := range []struct {
		name    string
		sealed  []int // of the shards 0 to 2, which all have copies
		failure error
		want    string
	}{
		{"all", []int{1, 0, 2}, nil, "[[0] after 0s [1 2] after 0s]"},
		{"one stays open", []int{0, 1}, nil, "[[0] after 0s [1] after 1s]"},
		{"failure", []int{0, 1, 2}, errors.New("disk is gone"), "[[0] after 0s]"},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			store := &ingestionLog{began: time.Now(), failure: x.failure}
			e := &Engine{log: hclog.NewNullLogger(), failed: make(chan struct{})}
			e.cfg = Config{Store: store, Core: core.Config{Budget: new(budget.Budget)}}
			e.ctx, e.stop = context.WithCancel(t.Context())
			e.workers = []*worker{newWorker(e, 0, 1)} // its loop does not run
			e.commits.init(e)
			e.spools.start(e)
			for shard := range 3 {
				e.spools.jobs <- &core.Spool{Shard: shard}
			}
			for _, shard := range x.sealed {
				e.spools.jobs <- &core.Ingest{Shard: shard}
			}
			time.Sleep(2 * ingestDelay)
			synctest.Wait()
			if got := fmt.Sprint(store.events); got != x.want || !errors.Is(e.Err(), x.failure) {
				t.Errorf("%s: got %s and %v, want %s and %v", x.name, got, e.Err(), x.want, x.failure)
			}
			e.Close()
		})
	}
}
