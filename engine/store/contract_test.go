package store_test

import (
	"context"
	"path/filepath"
	"testing"

	"go.uber.org/goleak"

	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/engine/store/storetest"
	"chainmail/internal/testenv"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestMemory(t *testing.T) {
	storetest.Run(t, func(*testing.T) storetest.Open { return new(store.Memory).Open })
}

func BenchmarkBolt(b *testing.B) {
	path := filepath.Join(b.TempDir(), "copies.db")
	storetest.Bench(b, func(o store.Owner) (store.Store, store.Start, error) { return store.OpenBolt(path, o) })
}

// The contract also holds if the WAL is emptied after each change, so that all is in the bbolt
// file.
func TestCheckpointed(t *testing.T) {
	testenv.SkipIfShort(t)
	storetest.Run(t, func(t *testing.T) storetest.Open {
		path := filepath.Join(t.TempDir(), "copies.db")
		return func(o store.Owner) (store.Store, store.Start, error) {
			b, start, err := store.OpenBolt(path, o)
			if err != nil {
				return nil, start, err
			}
			return settled{b}, start, nil
		}
	})
}

type settled struct{ *store.Bolt }

func (s settled) Apply(ctx context.Context, puts []core.Put, placement *core.Placement) error {
	if err := s.Bolt.Apply(ctx, puts, placement); err != nil {
		return err
	}
	return s.Settle(ctx)
}

func TestBolt(t *testing.T) {
	storetest.Run(t, func(t *testing.T) storetest.Open {
		path := filepath.Join(t.TempDir(), "sub", "copies.db")
		return func(o store.Owner) (store.Store, store.Start, error) { return store.OpenBolt(path, o) }
	})
}
