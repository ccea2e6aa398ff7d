package host

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/syncx"
)

const (
	migrateInterval = 30 * time.Second // minimum pause between scans of this member's keys
	pausePerScan    = 200              // ratio of the pause to the duration of a scan, which reads all keys
	maxMigrations   = 16               // concurrent migrations; bounds their memory use
	migratePage     = 256              // keys per listing request
	migrateTimeout  = time.Minute      // for migrating one key
	// MaxPageTime is the most that one listing request adds to the duration of a scan. Otherwise a disk that
	// hangs for seconds would delay the next scan by minutes or hours.
	MaxPageTime = 100 * time.Millisecond
)

// CopyLister lists the copies that a member holds. *engine.Engine implements it.
type CopyLister interface {
	Copies(ctx context.Context, q protocol.CopyQuery) (protocol.Listing, error)
}

// OldStates returns, by type, the number of this member's keys that had an old schema version at the
// last scan and have not been migrated since. Types with only one schema version are omitted.
func (h *Host) OldStates() map[string]int64 {
	out := map[string]int64{}
	h.old.Range(func(typ, n any) bool {
		out[typ.(string)] = n.(*atomic.Int64).Load()
		return true
	})
	return out
}

// MigrateIdle periodically migrates this member's share of the idle keys to the current schema version,
// until ctx is done. Keys that are in use migrate themselves.
func (h *Host) MigrateIdle(ctx context.Context, copies CopyLister) {
	types := slices.DeleteFunc(slices.Clone(h.cfg.Types), func(d *Type) bool { return d.SchemaVersion == 0 })
	for len(types) > 0 {
		before := h.cfg.Caller.Placements.Placement()
		pause := migrateInterval
		for _, d := range types {
			var found int64
			scanning, err := h.eachInShare(ctx, copies, d, d.isOld, func(string) { found++ })
			if err == nil { // a failed scan counts too few keys; the next round repeats it
				// A scan reads all keys of the type, so the pause grows with its duration.
				pause += pausePerScan * scanning
				h.migrateType(ctx, copies, d, found)
			}
		}
		// A rollout or a rollback ends the pause.
		for ; pause >= migrateInterval; pause -= migrateInterval {
			if !syncx.Sleep(ctx, migrateInterval) {
				return
			}
			now := h.cfg.Caller.Placements.Placement()
			if !maps.Equal(before.Schemas, now.Schemas) || len(before.TypeSets) != len(now.TypeSets) {
				break
			}
		}
	}
}

// migrateType migrates this member's keys of type d to the current schema version, if the rollout
// of that version is finished. found is the number of keys that need it, which it records for
// OldStates.
func (h *Host) migrateType(ctx context.Context, copies CopyLister, d *Type, found int64) {
	typ := d.Name
	v, _ := h.old.LoadOrStore(typ, new(atomic.Int64))
	left := v.(*atomic.Int64)
	left.Store(found)
	// While members differ, only the keys that are in use are converted. A change of members could
	// otherwise leave many keys to replicas that cannot read them.
	p := h.cfg.Caller.Placements.Placement()
	if found == 0 || p.Schemas[typ] != d.SchemaVersion || len(membership.MembersBehind(p, typ)) > 0 {
		return
	}
	h.convertAll(ctx, copies, d, d.isOld, func(_ string, err error) {
		if err == nil {
			left.Add(-1)
		}
	})
	if n := left.Load(); n > 0 && ctx.Err() == nil {
		h.log.Warn("some states are not converted to the new schema version yet; "+
			"if `cluster actors list --old` keeps showing them, ask one of the keys for the reason",
			"type", typ, "keys", n)
	}
}

// convertAll updates the schema version and the indexes of each key of type d in this member's
// share whose pages pass the filter selects. It calls the function ended with each outcome, and
// returns the time that it has spent on finding the keys.
func (h *Host) convertAll(ctx context.Context, copies CopyLister, d *Type, selects func(protocol.Pages) bool,
	ended func(key string, err error)) time.Duration {
	var wg sync.WaitGroup
	defer wg.Wait()
	semaphore := make(chan struct{}, maxMigrations)
	scanning, _ := h.eachInShare(ctx, copies, d, selects, func(key string) { // the next scan finds what is left
		semaphore <- struct{}{}
		wg.Go(func() {
			defer func() { <-semaphore }()
			ctx, done := context.WithTimeout(ctx, migrateTimeout)
			defer done()
			ended(key, d.Convert(ctx, calls.Of(h.cfg.Node), key))
		})
	})
	return scanning
}

// eachInShare calls f for each key of type d whose pages pass the filter selects, and of which this
// member is the first replica that maintains the type. That is usually the owner. It returns the
// time that it has spent on listing them.
func (h *Host) eachInShare(ctx context.Context, copies CopyLister, d *Type, selects func(protocol.Pages) bool,
	f func(key string)) (scanning time.Duration, err error) {
	var absent []string // Copies returns a key's pages only on its first replica that is not one of these
	p := h.cfg.Caller.Placements.Placement()
	for _, m := range p.Members {
		if m.Down || m.DiskFull || !membership.Maintains(p, m, d.Name) { // a full disk lacks the newest keys
			absent = append(absent, m.ID)
		}
	}
	for page := (protocol.Listing{More: true}); page.More; {
		began := time.Now()
		q := protocol.CopyQuery{Index: protocol.ByName, Type: d.Name, After: page.Next, Limit: migratePage, Without: absent}
		page, err = copies.Copies(ctx, q)
		scanning += min(time.Since(began), MaxPageTime)
		if err != nil {
			return scanning, err
		}
		for _, x := range page.Copies {
			if selects(protocol.NewPages(x.Pages)) {
				f(x.Name)
			}
		}
	}
	return scanning, ctx.Err()
}

// Convert migrates the state of a key to the current schema version, unless it already has it.
func (d *Type) Convert(ctx context.Context, s calls.Sender, key string) error {
	q := protocol.Request{Key: protocol.Key{Type: d.Name, Name: key}, Method: convertMethod}
	_, err := s.Do(ctx, calls.Call{Request: q, Shown: "convert"})
	return err
}
