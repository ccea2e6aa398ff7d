package host

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/upgrade"
)

// This file keeps the states of erased keys out of change feeds. A key's owner can tell only the feeds of its own
// program. So the placement and the stored keys decide which ones an erasure must reach.

// ErrNeedsOperator means that an erasure cannot reach a type, because no member has it any more.
var ErrNeedsOperator = errors.New("the erasure needs an operator")

// listedSegments is the number of a topic's keys, or of a log's segments, that one request lists.
const listedSegments = 64

func (x erasure) hasTold(feed string) bool {
	return slices.ContainsFunc(x.partitions, func(k protocol.Key) bool { return k.Type == feed })
}

// tell returns the messages for those of the feeds that have not been told of the erasure of key, and adds them to x.
func (x *erasure) tell(feeds []*Feed, key protocol.Key) (all []messages.Message) {
	for _, feed := range feeds {
		if partition := feed.Partition(key.Name); !x.hasTold(partition.Type) {
			x.partitions = append(x.partitions, partition)
			all = append(all, messages.Message{To: partition, Method: EraseEventsMethod, Body: []byte(key.Name)})
		}
	}
	return all
}

// awaitedFeed describes a feed that may still have states of a key, whose messages are delivered. It returns ""
// if there is none. An error always comes with a description.
func (h *Host) awaitedFeed(ctx context.Context, key protocol.Key, x erasure) (string, error) {
	p := h.placement()
	delivery := p.Delivery.View()
	for _, typ := range slices.Sorted(maps.Keys(p.Replicas)) {
		source := p.SourceOf(typ)
		if source != "" && source != key.Type || p.Count(typ) == membership.Pinned {
			continue
		}
		// Without a source, it may be a feed that an earlier version has removed, or that a restore has brought.
		isAbandoned := p.IsAbandoned(typ)
		if !isAbandoned && (source == "" || x.hasTold(typ)) {
			continue
		}
		switch hasEvents, err := h.hasEvents(ctx, typ); {
		case delivery.IsPaused(typ, ""): // it may bring events, and has listed the marks already
			return "the end of a restore, or: cluster messages resume", nil
		case err != nil:
			return "a list of the keys of " + typ, err
		case hasEvents && isAbandoned:
			return fmt.Sprintf("the topic %s, which may have events of the key, and which no member has any more; "+
				"start a member with it, or delete the keys of that type", typ), ErrNeedsOperator
		case hasEvents:
			return fmt.Sprintf("the feed %s, which the owner of the key lacks; start all members with it", typ), nil
		}
	}
	for _, partition := range x.partitions {
		if isErasing, err := h.isErasingEvents(ctx, partition, key); isErasing || err != nil {
			return "the segments of its change feeds", err
		}
	}
	return "", nil
}

// hasEvents reports whether the stored keys of a type have the events of a change feed.
func (h *Host) hasEvents(ctx context.Context, typ string) (bool, error) {
	isFeed := h.placement().SourceOf(typ) != ""
	for q := (calls.ListQuery{Type: typ, Limit: listedSegments}); ; {
		page, err := h.cfg.Member.Scan(ctx, q)
		// The first partitions may have only subscribers. But one page must do for a type that may be no topic at all.
		isTopic := isFeed
		for _, x := range page.Items {
			k := protocol.Key{Type: typ, Name: x.Key}
			isTopic = isTopic || logs.IsOfTopic(k, x.Pages)
			if hasEvents, areChanges := logs.HasEvents(k, x.Pages); hasEvents {
				return isFeed || areChanges, nil
			}
			q.After = x.Key
		}
		if err != nil || !page.More || !isTopic {
			return false, err
		}
	}
}

// isErasingEvents reports whether the partition of a feed, which has been told of an erasure, is still at it.
func (h *Host) isErasingEvents(ctx context.Context, partition, key protocol.Key) (bool, error) {
	if !h.cfg.Caller.Known(partition.Type) { // no program would answer, and awaitedFeed has found no events
		return false, nil
	}
	answer, err := h.ask(ctx, partition, IsErasingMethod, []byte(key.Name))
	if err != nil {
		return false, fmt.Errorf("ask feed %s: %w", partition.Type, err)
	}
	return kinds.ParseBool(answer.Body)
}

// dropOrphans drops the segments that no sweep reaches, because a declared loss, or a restore before
// upgrade.ListedSegments, has left them unlisted.
func (h *Host) dropOrphans(key protocol.Key, partitions []protocol.Key) error {
	p := h.placement()
	if _, hasLogs := p.Replicas[key.Type+protocol.SegmentSuffix]; hasLogs && p.LostAt() != 0 {
		if err := h.dropUnlisted(key.Type+protocol.SegmentSuffix, logs.SegmentPrefix(key.Name)); err != nil {
			return err
		}
	}
	if p.Cluster() < upgrade.ListedSegments {
		return nil
	}
	setBackAt := max(p.LostAt(), p.Delivery.Resumed)
	for _, k := range partitions {
		// This reads the whole partition, so the erasures of a member share it until the next loss or restore.
		_, err, _ := h.orphanSearches.Do(k.Type+"/"+k.Name, func() (any, error) {
			if at, _ := h.searchedAt.Load(k); at == setBackAt || !h.cfg.Caller.Known(k.Type) {
				return nil, nil
			}
			err := h.dropUnlisted(k.Type, k.Name+"/")
			if err == nil {
				h.searchedAt.Store(k, setBackAt)
			}
			return nil, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// dropUnlisted sends a drop to each segment whose name has a prefix. Those that their owner lists ignore it.
func (h *Host) dropUnlisted(typ, prefix string) error {
	for q := (calls.ListQuery{Type: typ, Prefix: prefix, Limit: listedSegments}); ; {
		page, err := h.cfg.Member.Scan(h.ctx, q)
		var drops []protocol.Request
		for _, x := range page.Items {
			drops = append(drops, protocol.Request{Key: protocol.Key{Type: typ, Name: x.Key}, Method: logs.DropMethod})
			q.After = x.Key
		}
		if err := errors.Join(err, h.askAll(drops)); err != nil || !page.More {
			return err
		}
	}
}
