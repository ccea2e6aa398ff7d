// Package convert converts the stored states of idle keys after a program with a later schema version of them
// has been started. Keys in use convert themselves, see actor.Options.Migrate.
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
	lookEvery  = 30 * time.Second // pause between two walks over the keys of this member
	atOnce     = 16               // keys that are converted at the same time; only they need memory for that
	pageSize   = 256              // keys that are looked at in one step
	keyTimeout = time.Minute      // for one key
)

// Converter converts the keys that one member owns.
type Converter struct {
	Types     []actor.Registered
	Placement func() *membership.Placement
	Copies    func(ctx context.Context, typ, prefix, after string, limit int, without []string) (core.Listing, error)
	Asker     actor.Asker
	Logger    hclog.Logger

	old sync.Map // from the name of a type to the *atomic.Int64 with its number of old states
}

// Old returns how many states of this member's keys had an earlier schema version at the last look and were not
// converted since, by type. It leaves out types that have only one schema version.
func (c *Converter) Old() map[string]int64 {
	out := map[string]int64{}
	c.old.Range(func(typ, n any) bool { out[typ.(string)] = n.(*atomic.Int64).Load(); return true })
	return out
}

// Run converts keys until ctx ends.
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

// look counts the old states of a type, and converts them if the rollout of the new schema version is finished.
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

// walk calls f with the keys of a type that this member owns and that have an earlier schema version.
func (c *Converter) walk(ctx context.Context, t actor.Registered, f func(key string)) error {
	var down []string // the first replica that is not among them has the pages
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
