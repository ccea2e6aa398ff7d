// Package convert migrates the stored state of idle keys in the background, after a binary with a
// newer schema version has been deployed. Keys that are in use migrate themselves, see
// actor.Options.Migrate.
package convert

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/actor"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
)

const (
	lookEvery  = 30 * time.Second // interval between scans of this member's keys
	atOnce     = 16               // concurrent migrations; bounds their memory use
	pageSize   = 256              // keys per listing request
	keyTimeout = time.Minute      // for migrating one key
)

// Converter migrates the keys that one member owns to the current schema version.
type Converter struct {
	Types     []actor.Registered
	Placement func() *membership.Placement
	Copies    func(ctx context.Context, typ, prefix, after string, limit int, without []string) (core.Listing, error)
	Asker     actor.Asker
	Logger    hclog.Logger

	old sync.Map // type name -> *atomic.Int64: the number of keys with an old schema version
}

// Old returns, by type, the number of this member's keys that had an old schema version at the
// last scan and have not been migrated since. Types with only one schema version are omitted.
func (c *Converter) Old() map[string]int64 {
	out := map[string]int64{}
	c.old.Range(func(typ, n any) bool { out[typ.(string)] = n.(*atomic.Int64).Load(); return true })
	return out
}

// Run scans and migrates keys periodically until ctx is done.
func (c *Converter) Run(ctx context.Context) {
	types := slices.DeleteFunc(slices.Clone(c.Types), func(t actor.Registered) bool { return len(actor.SchemaVersions(t)) == 0 })
	if len(types) == 0 {
		return
	}
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		for _, t := range types {
			c.look(ctx, t)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// look counts the keys of type t that have an old schema version. It migrates them if the rollout
// of the new schema version is finished.
func (c *Converter) look(ctx context.Context, t actor.Registered) {
	found := int64(0)
	if c.walk(ctx, t, func(string) { found++ }) != nil {
		return
	}
	typ := actor.NameOf(t)
	v, _ := c.old.LoadOrStore(typ, new(atomic.Int64))
	left := v.(*atomic.Int64)
	left.Store(found)
	if found == 0 || c.Placement().Schemas[typ] < len(actor.SchemaVersions(t)) {
		return
	}
	var wg sync.WaitGroup
	free := make(chan struct{}, atOnce)
	c.walk(ctx, t, func(key string) {
		free <- struct{}{}
		wg.Go(func() {
			defer func() { <-free }()
			ctx, done := context.WithTimeout(ctx, keyTimeout)
			defer done()
			if actor.Convert(ctx, c.Asker, t, key) == nil {
				left.Add(-1)
			}
		})
	})
	wg.Wait()
	if n := left.Load(); n > 0 && ctx.Err() == nil {
		c.Logger.Warn("states keep their earlier schema version: see cluster actors list --old, and ask one of the keys for the reason", "type", typ, "keys", n)
	}
}

// walk calls f for each key of type t that this member owns and that has an old schema version.
func (c *Converter) walk(ctx context.Context, t actor.Registered, f func(key string)) error {
	var down []string // Copies returns a key's pages only on its first replica that is not down
	for _, m := range c.Placement().Members {
		if m.Down {
			down = append(down, m.ID)
		}
	}
	for page := (core.Listing{More: true}); page.More; {
		var err error
		if page, err = c.Copies(ctx, actor.NameOf(t), "", page.Next, pageSize, down); err != nil {
			return err
		}
		for _, x := range page.Copies {
			old := actor.IsOld(t, func(yield func(string, []byte) bool) {
				for _, p := range x.Pages {
					if !yield(p.Name, p.Data) {
						return
					}
				}
			})
			if old {
				f(x.Key.Name)
			}
		}
	}
	return ctx.Err()
}
