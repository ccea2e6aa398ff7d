package logs

import (
	"fmt"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
)

// Erasures are the redactions of a change feed: the offset before which the events of a key lose their states, by the
// ErasureName of that key.
type Erasures map[string]uint64

// ErasureName returns a hash, because a key may be too long for a page's name.
func ErasureName(key string) string { return SegmentPrefix(key) }

// Apply removes the states from the erased events in b, and reports whether b has changed.
func (all Erasures) Apply(b *Batch) (hasChanged bool, _ error) {
	return omitStates(b, func(offset uint64, c *change) bool { return offset < all[ErasureName(c.Key)] })
}

// change is an event of a change feed, as package topic stores it.
type change struct {
	Key   string `json:"key"`
	Value struct {
		Stamp   string            `json:"stamp"`
		Deleted bool              `json:"deleted,omitempty"`
		Omitted bool              `json:"omitted,omitempty"`
		State   map[string][]byte `json:"state"`
	} `json:"value"`
}

func omitStates(b *Batch, isErased func(offset uint64, c *change) bool) (hasChanged bool, _ error) {
	var changes []change
	if err := codec.CBOR.Unmarshal(b.Records, &changes); err != nil {
		return false, fmt.Errorf("decode offset %d: %w", b.Offset, err)
	}
	for i := range changes {
		if c := &changes[i]; c.Value.Stamp != "" && len(c.Value.State) > 0 && isErased(b.Offset+uint64(i), c) {
			c.Value.Omitted = true
			c.Value.State = nil
			hasChanged = true
		}
	}
	if hasChanged {
		b.Records = encode(changes)
	}
	return hasChanged, nil
}

// RedactSavedEvents removes the states of erased events from the saved pages of a change feed's partition or segment.
// It leaves the pages of any other key as they are, and so those that it cannot decode.
func RedactSavedEvents(k protocol.Key, pages map[string][]byte, isErased func(key string, state map[string][]byte) bool) {
	rewriteSaved(k, pages, func(b *Batch) (bool, error) {
		return omitStates(b, func(_ uint64, c *change) bool { return isErased(c.Key, c.Value.State) })
	})
}

// HasEvents reports whether the pages of a key have events of a topic, and whether those are of a change feed.
func HasEvents(k protocol.Key, pages map[string][]byte) (hasEvents, areChanges bool) {
	rewriteSaved(k, pages, func(b *Batch) (bool, error) {
		var changes []change
		err := codec.CBOR.Unmarshal(b.Records, &changes)
		hasEvents = hasEvents || err != nil || len(changes) > 0
		areChanges = areChanges || err == nil && len(changes) > 0 && changes[0].Value.Stamp != ""
		return false, nil
	})
	return hasEvents, areChanges
}

// rewriteSaved is like segment.rewrite, in place, for the pages of a topic's partition or segment.
func rewriteSaved(k protocol.Key, pages map[string][]byte, f func(*Batch) (bool, error)) {
	if !IsOfTopic(k, pages) {
		return
	}
	rewritten, _ := openSegment(protocol.PagesFrom(pages)).rewrite(f)
	for _, ch := range rewritten {
		pages[ch.Name] = ch.Data
	}
	for name, data := range pages {
		var b Batch
		if !strings.HasPrefix(name, tailPrefix) || decode(data, &b) != nil {
			continue
		}
		if hasChanged, _ := f(&b); hasChanged {
			pages[name] = encode(&b) // Log.Stored corrects the size of the tail
		}
	}
}
