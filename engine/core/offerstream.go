package core

import "chainmail/engine/protocol"

const (
	// The size of an Offer begins at minOfferBytes. It adapts between that and Sizes.OfferBytes, so
	// that answers take at most offerLatency. Larger ones would fill the queue of a slow link, in
	// which the messages of calls wait too.
	minOfferBytes = 4 << 10
	offerLatency  = offerInterval / 2
)

// offerStream queues the copies that wait to be offered to one member, for a handover or a repair.
// One Offer is in flight at a time, until it is answered or times out. Without this backpressure,
// resends would fill the transfer queue of a busy member and delay its pulls.
type offerStream struct {
	// The queues may contain closed offers, and offers that were sent from the other queue.
	expedited, pending queue[*offer]

	maxBytes int           // of the next Offer
	seq      uint64        // of the last Offer
	bytes    int           // size of that Offer
	sent     protocol.Time // when it was sent
	timeout  retry         // its deadline and backoff; zero once it is answered
	latency  protocol.Time // of the last answer
}

func (s *offerStream) len() int { return s.expedited.len() + s.pending.len() }

func (s *offerStream) push(o *offer) {
	if o.isExpedited {
		s.expedited.push(o)
	} else {
		s.pending.push(o)
	}
}

func (s *offerStream) pop() *offer {
	if s.expedited.len() > 0 {
		return s.expedited.pop()
	}
	return s.pending.pop()
}

// firstTimeout returns the timeout of an Offer before any backoff. If that were below the latency,
// a second Offer would always be in flight, and make the link's queue longer still.
func (s *offerStream) firstTimeout() protocol.Time {
	return min(max(2*s.latency, offerInterval), maxOfferTimeout)
}

// adapt sets the size of the next Offer, when the last one has been answered or has timed out.
func (s *offerStream) adapt(now protocol.Time, maximum int) {
	switch took := now - s.sent; {
	case took > offerLatency:
		s.maxBytes = max(s.maxBytes/2, minOfferBytes)
	case took < offerLatency/2:
		// A small Offer does not show that the link can carry large ones.
		s.maxBytes = max(s.maxBytes, 2*s.bytes)
	}
	s.maxBytes = min(s.maxBytes, maximum)
}
