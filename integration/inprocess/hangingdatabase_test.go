package inprocess

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/engine/store"
	"chainmail/internal/test/testenv"
)

// hangingDatabase stands in for PostgreSQL. The writes of member m0 wait while hangs is set.
type hangingDatabase struct{ hangs atomic.Bool }

func (*hangingDatabase) Check(string) error { return nil }

func (d *hangingDatabase) Open(_, _ context.Context, _, _ string, o store.Owner, _ hclog.Logger) (store.Backend, error) {
	return hangingBackend{store.NewMemory(), d, o.Member}, nil
}

type hangingBackend struct {
	store.Backend
	database *hangingDatabase
	member   string
}

func (b hangingBackend) Write(ctx context.Context, batch *store.Batch) error {
	if b.member == "m0" && b.database.hangs.Load() {
		<-ctx.Done()
		return ctx.Err()
	}
	return b.Backend.Write(ctx, batch)
}

// A member whose database hangs is marked down within seconds, as it is when its disk hangs.
func TestHangingDatabaseIsNoticed(t *testing.T) {
	database, postgres := &hangingDatabase{}, store.Postgres
	store.Postgres = database
	defer func() { store.Postgres = postgres }()
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Config: func(_ int, c *chainmail.Config) {
			c.Store, c.StoreDSN = chainmail.StorePostgres, c.DataDir
		}})
		database.hangs.Store(true)
		if _, err := c.Node(1).KV().Put(t.Context(), "k", nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		if m, _ := coordinator.Of(c.Node(1)).Placement().Member("m0"); !m.Down {
			t.Error("after 3 s, the member is not down")
		}
	})
}
