package core

// offerStream queues the copies that wait to be offered to one member, for a handover or a repair.
// One Offer is in flight at a time. Without this backpressure, resends would fill the transfer queue
// of a busy member and delay its pulls.
type offerStream struct {
	// The queues may contain closed offers, and offers that were sent from the other queue.
	expedited, pending queue[*offer]

	request request
	bytes   int // size of the last Offer
	window  sendWindow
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
