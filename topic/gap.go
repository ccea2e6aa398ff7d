package topic

import (
	"maps"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/logs"
)

// Gap is a range of offsets that no event of a partition has. It follows a restore or a declared loss, and covers the
// offsets of the events that these may have undone. So no offset is ever issued twice, and a stored one names its history.
type Gap struct {
	From uint64 `json:"from"` // the offset that follows the last event before the gap
	To   uint64 `json:"to"`   // the offset of the first event after it; it rises until that is published
}

// surrounds reports whether a position is that of a reader whose last event was undone.
func (g Gap) surrounds(position uint64) bool { return g.From < position && position < g.To }

// Count returns the number of events from an offset on. Count(0) is that of all that are retained.
func (p PartitionInfo) Count(from uint64) uint64 {
	clamp := func(offset uint64) uint64 { return min(max(offset, from, p.First), p.Next) }
	count := p.Next - clamp(from)
	for _, g := range p.Gaps {
		count -= clamp(g.To) - clamp(g.From)
	}
	return count
}

// Resume returns the offsets at which a reader continues after rpc.ErrCompacted. An offset in a Gap goes back to where that
// begins, so the reader gets all that was published since. One that is not retained becomes the oldest. Others stay.
func (i Info) Resume(at Offsets) Offsets {
	at = maps.Clone(at)
	for n, p := range i.Partitions {
		if offset, isRead := at[n]; isRead {
			at[n] = max(p.beforeGap(offset), p.First)
		}
	}
	return at
}

// beforeGap returns the beginning of the gap that surrounds a position, or else the position.
func (p PartitionInfo) beforeGap(position uint64) uint64 {
	if i := slices.IndexFunc(p.Gaps, func(g Gap) bool { return g.surrounds(position) }); i >= 0 {
		return p.Gaps[i].From
	}
	return position
}

// check returns an error unless a reader can begin at a position.
func (p PartitionInfo) check(position uint64) error {
	switch from := p.beforeGap(position); {
	case from != position:
		return errUndone(position, from)
	case position < p.First:
		return protocol.Errorf(protocol.AppCompacted, "offset %d is not retained; the partition begins at %d, and its next offset is %d",
			position, p.First, p.Next)
	case position > p.Next:
		return protocol.Errorf(protocol.AppInvalid, "offset %d is beyond the end of the partition, whose next offset is %d; "+
			"see: cluster topic show", position, p.Next)
	}
	return nil
}

func errUndone(position, from uint64) error {
	return protocol.Errorf(protocol.AppCompacted, "a restore or a declared loss has undone the events from offset %d to %d; "+
		"continue at %[1]d to get those that were published since", from, position-1)
}

// blindGap is the least width of a gap if nothing tells how many events were undone. The clock adds up to as much, so
// that two restores of one snapshot differ.
const blindGap = 1 << 36

// bounds describes the partition without its subscribers. If it may have gone back since its last event, it ends with
// an open gap.
func (p *partition) bounds() PartitionInfo {
	h := &p.Head
	info := PartitionInfo{First: h.First, Next: h.Next, Bytes: h.Bytes, Gaps: h.Gaps}
	if history, floor := p.turn.History(); history != h.History && history != 0 {
		if floor <= h.Next { // the clock is behind that of an earlier gap, so it does not bound the undone offsets
			floor = h.Next + blindGap + floor%blindGap
		}
		info.Gaps = append(slices.Clip(h.Gaps), Gap{From: h.Next, To: floor})
	}
	return info
}

// gapRecords is an empty array in CBOR. A gap is stored as a batch with these, so segments and caches need not know of it.
const gapRecords = "\x80"

func isGap(b *logs.Batch) bool { return string(b.Records) == gapRecords }

// closeGap stores the open gap, if there is one. An event must follow in the same write.
func (p *partition) closeGap(now int64) {
	h, gaps := &p.Head, p.bounds().Gaps
	if len(gaps) > len(h.Gaps) {
		p.log.Append([]byte(gapRecords), int(gaps[len(gaps)-1].To-h.Next), now)
		h.Gaps = gaps
		h.History, _ = p.turn.History()
	}
}

// afterGap returns the offset of the event that follows a position, or the position if no gap is between.
func (h *head) afterGap(position uint64) uint64 {
	if i := slices.IndexFunc(h.Gaps, func(g Gap) bool { return g.From == position || g.surrounds(position) }); i >= 0 {
		return h.Gaps[i].To
	}
	return position
}
