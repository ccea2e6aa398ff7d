package founding

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/internal/backup"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

// maxClaimBytes bounds the claims that are sorted in memory. Each counts with claimOverhead more than its texts.
const (
	maxClaimBytes = 16 << 20
	claimOverhead = 160
)

// loader writes one founder's copies to its store. It reads the snapshot once, and again if that has segments:
// each accepts only what its key lists, which may come later.
type loader struct {
	self      string
	p         *membership.Placement // with the founders on its ring
	layout    ring.Layout
	converter *converter
	out       *writer
	entries   *atomic.Int64

	listings   logs.Listings // of this member's segments
	claims     []claim       // of this member; their tokens are in no order
	claimBytes int
}

// claim is the claim of a unique value, which a snapshot does not contain.
type claim struct {
	at            protocol.Position
	holder, token string
}

// load writes the copies of the member self. It skips those that the store has from an earlier attempt.
func load(ctx context.Context, self string, p *membership.Placement, in *backup.Snapshot, to *store.Store, entries *atomic.Int64) error {
	plan := p.Founding.Plan
	if hex.EncodeToString(in.End.SHA256) != plan.SHA256 {
		return fmt.Errorf("%s is not the file that the leader has verified; copy that one there", plan.File)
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

// addClaims notes this member's claims of a key that keeps its entries.
func (l *loader) addClaims(k protocol.Key, saved snapshot.Key) error {
	set, keepsEntries := l.converter.keepsEntries(saved)
	if !keepsEntries {
		return nil
	}
	for page, token := range saved.Pages {
		term, isTerm := strings.CutPrefix(page, protocol.TermPrefix)
		if !isTerm || len(token) == 0 {
			continue
		}
		index, _ := protocol.ParseTerm(term)
		key := host.ClaimKey(k.Type, term)
		if at := key.Token(); set.Has(index+protocol.ClaimedSuffix) && l.isOwn(key, at) {
			l.claims = append(l.claims, claim{protocol.Position{At: uint64(at), Key: key}, k.Name, string(token)})
			l.claimBytes += len(key.Name) + len(k.Name) + claimOverhead
		}
	}
	if l.claimBytes < maxClaimBytes {
		return nil
	}
	return l.writeClaims()
}

// writeClaims writes the claims so far. After a declared loss, two keys may have a token for one value. The first
// in the snapshot then gets the claim, on each founder, wherever its batches end.
func (l *loader) writeClaims() error {
	if err := l.out.flush(); err != nil {
		return err
	}
	slices.SortStableFunc(l.claims, func(a, b claim) int { return a.at.Compare(b.at) })
	out := *l.out
	out.mayExist = true
	for _, c := range slices.CompactFunc(l.claims, func(a, b claim) bool { return a.at == b.at }) {
		changes, err := host.ClaimPages(c.holder, c.token)
		if err == nil {
			err = out.add(c.at.Key, ring.Token(c.at.At), pagesOf(changes))
		}
		if err != nil {
			return err
		}
	}
	l.claims = l.claims[:0]
	l.claimBytes = 0
	return out.flush()
}
