package chainmail

import (
	"context"
	"path/filepath"

	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/internal/stall"
)

// copiesFile is the file of a bbolt store in the data directory.
const copiesFile = "copies.db"

// openStore opens the store of this member's copies. Without a store, copies are in memory only,
// and every start is a new incarnation.
func (n *Node) openStore(ctx context.Context) (start store.Start, err error) {
	owner := store.Owner{ClusterName: n.cfg.ClusterName, Member: n.id}
	var s store.Store
	switch n.cfg.Store {
	case StoreBolt:
		s, start, err = store.OpenBolt(filepath.Join(n.cfg.DataDir, copiesFile), owner)
	case StorePostgres:
		s, start, err = store.Postgres.Open(ctx, n.cfg.StoreDSN, owner, n.log)
	default:
		return store.Start{Incarnation: store.NewIncarnation(), Boot: 1, Starts: []uint64{store.NewStart()}}, nil
	}
	if err != nil {
		return start, err
	}
	if wrap := n.cfg.hooks.Disk; wrap != nil {
		s = wrap(s)
	}
	n.store = watchedStore{s, &n.watch}
	return start, nil
}

// watchedStore registers each write with the watchdog, which detects writes that hang.
type watchedStore struct {
	store.Store
	watch *stall.Watch
}

const copiesWrite = "a write to the store of copies"

func (s watchedStore) Apply(ctx context.Context, puts []core.Put, placement *core.Placement) error {
	defer s.watch.Begin(copiesWrite)()
	return s.Store.Apply(ctx, puts, placement)
}

func (s watchedStore) Bind(ctx context.Context, cluster string) error {
	defer s.watch.Begin(copiesWrite)()
	return s.Store.Bind(ctx, cluster)
}

// Unwrap returns the underlying store, which may provide metrics.
func (s watchedStore) Unwrap() store.Store { return s.Store }
