package restore

import (
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
	"chainmail/internal/snapshot"
)

func keyOf(k snapshot.Key) protocol.Key { return protocol.Key{Type: k.Type, Name: k.Key} }

// IsOfTypes reports whether a key of protocol.OutcomeType may be a record of an actor with one of the types.
func IsOfTypes(k snapshot.Key, types []string) bool {
	isOf := func(typ string) bool { return typ != protocol.OutcomeType && isSelected(k, protocol.Key{Type: typ}) }
	return isOfAnyActor(k) || slices.ContainsFunc(types, isOf)
}

// isSelected reports whether a saved key is the given actor. An empty name or type stands for all. It also
// selects the records with the outcomes of the actors, without which a repeated call would run again, and the
// segments of their logs.
func isSelected(k snapshot.Key, actor protocol.Key) bool {
	if actor.Type == "" {
		return true
	}
	isNamed := func(x protocol.Key) bool { return x.Type == actor.Type && (actor.Name == "" || x.Name == actor.Name) }
	isOldRecord := k.Type == protocol.OutcomeType && strings.HasPrefix(k.Key, dedup.RecordPrefix(actor))
	partition, isOfTopic := logs.TopicSegmentOwner(keyOf(k), k.Pages)
	isSegment := isOfTopic && isNamed(partition) || k.Type == actor.Type+protocol.SegmentSuffix &&
		(actor.Name == "" || strings.HasPrefix(k.Key, logs.SegmentPrefix(actor.Name)))
	receiver, isPending := pendingCall(k)
	return isNamed(keyOf(k)) || isNamed(keyOf(k).Actor()) || isSegment || isOldRecord || isPending && isNamed(receiver)
}

// hasPrefix reports whether a saved key is, or belongs to, an actor whose name begins with prefix.
func hasPrefix(k snapshot.Key, prefix string, hasMethod snapshot.HasMethod) bool {
	actor := keyOf(k).Actor()
	if receiver, isPending := pendingCall(k); isPending {
		actor = receiver
	} else if protocol.IsSegmentType(k.Type) {
		actor.Name = logs.SegmentOwner(k.Pages)
	}
	if actor.Type == protocol.OutcomeType || !strings.HasPrefix(actor.Name, prefix) {
		return false
	}
	return !isTopic(actor.Type, hasMethod) && !logs.IsOfTopic(keyOf(k), k.Pages)
}

// isTopic reports whether a type has the methods of a topic or a change feed.
func isTopic(typ string, has snapshot.HasMethod) bool {
	return has(typ, "subscribe") && has(typ, "seek") && has(typ, "unsubscribe") && has(typ, "describe")
}

// isOfAnyActor reports whether k is an imported outcome. That does not name its actor, so it may be that of a
// selected one.
func isOfAnyActor(k snapshot.Key) bool {
	_, isPending := pendingCall(k)
	return dedup.IsImported(k.Type, k.Key) && !isPending
}

// pendingCall returns the receiver of the call that an imported record has yet to send, if there is one.
func pendingCall(k snapshot.Key) (receiver protocol.Key, isPending bool) {
	if !dedup.IsImported(k.Type, k.Key) {
		return receiver, false
	}
	for page, data := range k.Pages {
		if m, status, _ := messages.Parse(page, data); status != "" {
			return m.To, true
		}
	}
	return receiver, false
}

// pass says when a key is restored. Records and segments are keys only to the store.
type pass int

const (
	// Records come first. A restored actor may get the repeat of a call with an idempotency key, which would
	// otherwise count as new.
	recordPass pass = iota
	actorPass
	segmentPass // last, because each accepts only what its key or its partition lists
	passes
)

func passOf(k snapshot.Key) pass {
	switch _, isOfTopic := logs.TopicSegmentOwner(keyOf(k), k.Pages); {
	case protocol.IsRecordType(k.Type):
		return recordPass
	case isOfTopic || protocol.IsSegmentType(k.Type):
		return segmentPass
	}
	return actorPass
}

// IsSegment reports whether a saved key is a segment of a log or of a topic.
func IsSegment(k snapshot.Key) bool { return passOf(k) == segmentPass }

// IsClaim reports whether the keys of a type are the claims of unique values. Older snapshots contain them. They
// are made again when the restored keys are indexed.
func IsClaim(typ string) bool { return strings.HasSuffix(typ, membership.ClaimSuffix) }

// actorType returns the type for which typ has the records or segments, or else typ.
func actorType(typ string) string {
	return strings.TrimSuffix(protocol.Key{Type: typ}.Actor().Type, protocol.SegmentSuffix)
}

// isFeed reports whether a type is a change feed: a topic to which nobody can publish.
func isFeed(p *membership.Placement, typ string) bool {
	if source := p.SourceOf(typ); source != "" { // it is known also if no member has the type any more
		return source != membership.KindNoSource
	}
	has := func(typ, method string) bool { return len(p.Knowing(typ, method)) > 0 }
	return isTopic(typ, has) && !has(typ, "publish")
}

// isWorkflow reports whether the keys of a type are runs.
func isWorkflow(p *membership.Placement, typ string) bool {
	return len(p.Knowing(typ, calls.FindPrefix+host.RunIndex)) > 0 && len(p.Knowing(typ, "resume")) > 0
}
