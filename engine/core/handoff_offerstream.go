package core

import (
	"math"
	"slices"

	"chainmail/engine/protocol"
)

// offerStream queues the copies that wait to be offered to one member, for a handover or a repair.
// Without the backpressure of its pipeline, resends would fill the transfer queue of a busy member and
// delay its pulls.
type offerStream struct {
	// queues may contain closed offers, and offers that were sent from another queue.
	queues [offerPriorities]queue[*offer]

	inFlight pipeline[offerBatch]
	window   sendWindow // of one Offer
}

// The indexes of offerStream.queues. A lower one is served first.
const (
	expeditedOffers = iota
	askedOffers     // the member has asked for their pages
	otherOffers
	offerPriorities
)

// offerBatch is the content of one Offer.
type offerBatch struct {
	offers    []*offer
	bytes     int
	announced int // bytes of the pages that the member may ask for; 0 without a rate limit
}

// release lets the offers of the batch be queued for a member again, once its Offer is answered or lost.
func (b offerBatch) release(to string) {
	for _, o := range b.offers {
		o.sentTo = slices.DeleteFunc(o.sentTo, func(id string) bool { return id == to })
	}
}

func (s *offerStream) len() int {
	return s.queues[expeditedOffers].len() + s.queues[askedOffers].len() + s.queues[otherOffers].len()
}

func (s *offerStream) push(o *offer, detail copyDetail) {
	switch {
	case o.isExpedited:
		s.queues[expeditedOffers].push(o)
	case detail == withPages: // both members have charged them to their rate limits already
		s.queues[askedOffers].push(o)
	default:
		s.queues[otherOffers].push(o)
	}
}

// pop returns the next offer. The stream must not be empty.
func (s *offerStream) pop() *offer {
	i := 0
	for s.queues[i].len() == 0 {
		i++
	}
	return s.queues[i].pop()
}

// dropClosed removes the offers that were closed while they waited.
func (s *offerStream) dropClosed() {
	for i := range s.queues {
		q := &s.queues[i]
		for range q.len() {
			if o := q.pop(); o.slot.offer == o {
				q.push(o)
			}
		}
	}
}

// queueOffer queues a copy to be offered to a member, unless it is queued or on its way already.
func (h *handover) queueOffer(to string, o *offer, detail copyDetail) {
	if slices.Contains(o.sentTo, to) {
		return // each answer could ask for the pages
	}
	if h.streams[to] == nil {
		h.streams[to] = &offerStream{}
	}
	previous, isQueued := o.queued[to]
	if previous != withPages { // a resend must not cancel the pages that the member has asked for
		o.queued[to] = detail
	}
	if !isQueued {
		h.streams[to].push(o, detail)
	}
}

// flush sends the queued copies to each member that has room for them.
func (h *handover) flush() {
	if len(h.streams) == 0 {
		return // most ticks have none
	}
	for _, id := range sortedKeys(h.streams) {
		h.flushStream(id)
	}
}

// flushStream sends a member the copies that are queued for it, as far as its window and the rate
// limit allow.
func (h *handover) flushStream(to string) {
	stream := h.streams[to]
	lost := stream.inFlight.takeLost(h.cluster)
	if stream.inFlight.hasStalled(h.cluster) {
		// Go on, or closed offers would pile up in the queue of an unreachable member.
		lost = append(lost, stream.inFlight.takeAll()...)
	}
	for _, batch := range lost {
		batch.release(to)
		for _, o := range batch.offers {
			if o.slot.offer == o {
				h.sendOffer(o.slot)
			}
		}
	}
	for stream.len() > 0 && stream.inFlight.hasCapacity(h.cluster) && h.cluster.mayPush(to) {
		// Only its answers tell how long the pages must wait, and they would then all be sent at once.
		maxAnnounced := h.env.limitToRate(math.MaxInt, h.cluster.placement.Rate)
		for _, batch := range stream.inFlight.subjects() {
			maxAnnounced -= batch.announced
		}
		if maxAnnounced < 0 {
			break
		}
		h.sendBatch(stream, to, maxAnnounced)
	}
	if stream.inFlight.isEmpty() && stream.len() > 0 {
		h.cluster.peer(to).tookCopyAt = h.env.now // only the rate limit holds the offers back, so they have not stalled
	}
	// Under a low rate limit, busy keys replace their offers faster than the queue moves. An open offer
	// may be in two queues.
	if stream.len() > 4*h.offers {
		stream.dropClosed()
	}
	if stream.inFlight.isEmpty() && stream.len() == 0 {
		delete(h.streams, to)
	}
}

// sendBatch sends a member one Offer with the next copies of its stream, unless all of those are obsolete.
func (h *handover) sendBatch(stream *offerStream, to string, maxAnnounced int) {
	sizes := &h.env.cfg.Sizes
	maxBytes := min(stream.window.size(), sizes.OfferBytes)
	var b protocol.Offer
	var batch offerBatch
	for stream.len() > 0 && len(b.Entries) < sizes.OfferEntries && batch.bytes < maxBytes && batch.announced <= maxAnnounced {
		o := stream.pop()
		// The offer may have been closed or acknowledged while it was queued.
		isOpen := o.slot.offer == o
		detail, isQueued := o.queued[to]
		delete(o.queued, to)
		if !isOpen || !isQueued || slices.Contains(o.acked, to) {
			continue
		}
		e := h.copies.sent(o.slot, detail)
		b.Entries = append(b.Entries, e)
		batch.offers = append(batch.offers, o)
		batch.bytes += e.Size()
		o.sentTo = append(o.sentTo, to)
		if h.cluster.placement.Rate > 0 {
			b.Sizes = append(b.Sizes, o.bytes)
			if detail == withoutPages {
				batch.announced += o.bytes
			}
		}
	}
	if len(b.Entries) > 0 {
		h.cluster.peer(to).pushed.chargeBytes(sizeWithoutPages(b.Entries))
		b.Seq = stream.inFlight.begin(h.cluster, to, batch.bytes, batch)
		h.cluster.send(to, &b)
	}
}

// sizeWithoutPages returns what the entries of an Offer count against the rate limit. Their pages were charged
// when they were asked for, so that they wait for their turn before they are sent.
func sizeWithoutPages(entries []protocol.SentCopy) (bytes int) {
	for _, e := range entries {
		e.Pages = nil
		bytes += e.Size()
	}
	return bytes
}

// acceptOffered closes the Offer that b answers, if that is in flight.
func (h *handover) acceptOffered(from string, b *protocol.Offered) {
	stream := h.streams[from]
	if stream == nil {
		return
	}
	if batch, ok := stream.inFlight.accept(h.cluster, b.Seq); ok {
		stream.window.adapt(batch.bytes, b.Delay)
		batch.release(from)
	}
}
