package founding

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"sync/atomic"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/logs"
	"chainmail/internal/backup"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

// loader writes one founder's copies to its store. It decodes the snapshot once, and again if that has segments:
// each accepts only what its key lists, which may come later.
type loader struct {
	self      string
	p         *membership.Placement // with the founders on its ring
	layout    ring.Layout
	converter *converter
	out       *writer
	entries   *atomic.Int64

	listings logs.Listings // of this member's segments
	claims   claimBatch
}

// load writes the copies of the member self. It skips those that the store has from an earlier attempt.
func load(ctx context.Context, self string, p *membership.Placement, in *backup.Snapshot, to *store.Store, entries *atomic.Int64) error {
	plan := p.Founding.Plan
	if hex.EncodeToString(in.End.SHA256) != plan.SHA256 {
		return fmt.Errorf("%s is not the file that the leader has verified; copy that one there", plan.File)
	}
	// The trailer alone proves nothing of a file that is half overwritten, and the next attempt keeps what this one stores.
	if err := in.Check(); err != nil {
		return err
	}
	layout, err := p.Layout()
	if err != nil {
		return err
	}
	l := &loader{self: self, p: p, layout: layout, converter: newConverter(p, plan, in.Head), entries: entries, listings: logs.Listings{}}
	l.out = &writer{ctx: ctx, store: to, stamp: l.converter.stamp, mayExist: to.Totals().Copies > 0}
	if err := l.readAll(ctx, in.Chain, l.addKey); err != nil {
		return err
	}
	if err := l.writeClaims(); err != nil || plan.Segments == 0 {
		return err
	}
	return l.readAll(ctx, in.Chain, l.addSegment)
}

// readAll passes each key to add. It leaves the spools empty, so that the tokens can begin again.
func (l *loader) readAll(ctx context.Context, in *snapshot.Chain, add func(snapshot.Key) error) error {
	for k, err := range in.Keys() {
		if err == nil {
			err = cmp.Or(ctx.Err(), add(k))
		}
		if err != nil {
			return cmp.Or(l.out.flush(), err)
		}
	}
	return l.out.flush()
}

func (l *loader) isOwn(k protocol.Key, t ring.Token) bool {
	n := l.p.Count(k.Type)
	if n == membership.Pinned {
		return protocol.PinnedTo(k) == l.self
	}
	return slices.Contains(l.layout.Replicas(t, n), l.self)
}

func (l *loader) addKey(saved snapshot.Key) error {
	if restore.IsSegment(saved) {
		return nil
	}
	l.entries.Add(1)
	if restore.IsClaim(saved.Type) {
		return nil
	}
	k := protocol.Key{Type: saved.Type, Name: saved.Key}
	token := k.Token()
	isOwn := l.isOwn(k, token)
	// The key of another member may have segments here.
	if isOwn || l.p.Founding.Plan.Segments > 0 {
		pages, err := l.converter.convertKey(saved)
		if all := protocol.NewPages(pages); err == nil && logs.MayHaveSegments(k, all) {
			err = l.listings.Add(k, all, func(segment protocol.Key) bool { return l.isOwn(segment, segment.Token()) })
		}
		if err == nil && isOwn {
			err = l.out.add(k, token, pages)
		}
		if err != nil {
			return err
		}
	}
	return l.addClaims(k, saved)
}

func (l *loader) addSegment(saved snapshot.Key) error {
	if !restore.IsSegment(saved) {
		return nil
	}
	l.entries.Add(1)
	k := protocol.Key{Type: saved.Type, Name: saved.Key}
	if !l.isOwn(k, k.Token()) {
		return nil
	}
	pages, err := l.converter.convertSegment(saved, l.listings)
	if err != nil {
		return fmt.Errorf("segment %s: %w", k.Hashed(), err)
	}
	return l.out.add(k, k.Token(), pages)
}
