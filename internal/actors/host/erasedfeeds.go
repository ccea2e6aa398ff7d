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
)

// This file keeps the states of erased keys out of change feeds. A key's owner can tell only the feeds of its own
// program. So the placement and the stored keys decide which ones an erasure must reach.

// ErrNeedsOperator means that an erasure cannot reach a type, because no member has it any more.
var ErrNeedsOperator = errors.New("the erasure needs an operator")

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

// hasEvents reports whether a type has stored keys, and these are partitions or segments.
func (h *Host) hasEvents(ctx context.Context, typ string) (bool, error) {
	// The first partitions may have only subscribers. But one page must do for a type that may be no topic at all.
	for q := (calls.ListQuery{Type: typ, Limit: 64}); ; {
		page, err := h.cfg.Member.Scan(ctx, q)
		for _, x := range page.Items {
			if logs.IsOfTopic(protocol.Key{Type: typ, Name: x.Key}, x.Pages) {
				return true, nil
			}
			q.After = x.Key
		}
		if err != nil || !page.More || h.placement().SourceOf(typ) == "" {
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
