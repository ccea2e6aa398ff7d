package core

import (
	"math"
	"slices"

	"chainmail/engine/protocol"
)

// One message of a transfer is small, so that it does not hold up calls. With one in flight, a distant
// member would take a round trip for each. So a transfer has several in flight, up to a window of bytes.

const (
	// maxPipelined bounds the requests of one kind that wait in the queue of a busy member, which refuses
	// too many.
	maxPipelined = 8
	// firstFlightBytes is what a shard may have in flight before it has timed any answer.
	firstFlightBytes = 32 << 10
)

// flightWindow limits the bytes that each transfer of a shard has in flight to one member. As in TCP's slow
// start, it doubles in each round trip. It closes while requests wait in a queue, be it that of a slow
// link or of a busy member, because more of them would only wait too.
type flightWindow struct {
	bytes   int
	fastest protocol.Time // round trip
}

func newFlightWindow() flightWindow {
	return flightWindow{bytes: firstFlightBytes, fastest: math.MaxInt64}
}

// adapt changes the window after the answer to a request of the given size.
func (w *flightWindow) adapt(bytes int, roundTrip protocol.Time) {
	w.fastest = min(w.fastest, roundTrip)
	if roundTrip-w.fastest > targetLinkDelay {
		w.bytes /= 2
	} else {
		w.bytes = min(w.bytes+bytes, protocol.MaxTransferBytes)
	}
}

// pipeline has the open requests of one kind to one member, oldest first. T is what a request asks for.
// The zero value has none.
type pipeline[T any] struct{ open []pipelined[T] }

type pipelined[T any] struct {
	request
	bytes   int // of the request and its answer
	subject T
}

func (p *pipeline[T]) isEmpty() bool { return len(p.open) == 0 }

// hasCapacity reports whether another request may be sent. One always may.
func (p *pipeline[T]) hasCapacity(c *cluster) bool {
	bytes := 0
	for i := range p.open {
		bytes += p.open[i].bytes
	}
	return p.isEmpty() || len(p.open) < maxPipelined && bytes < c.peer(p.open[0].to).flight.bytes
}

// begin opens a request to a member, and returns its number.
func (p *pipeline[T]) begin(c *cluster, to string, bytes int, subject T) uint64 {
	x := pipelined[T]{bytes: bytes, subject: subject}
	c.beginRequest(&x.request, to)
	p.open = append(p.open, x)
	return x.seq
}

// index returns the position of the open request seq, or -1.
func (p *pipeline[T]) index(seq uint64) int {
	return slices.IndexFunc(p.open, func(x pipelined[T]) bool { return x.seq == seq })
}

// accept closes the request that an answer names, and returns its subject. ok is false if it is not open.
func (p *pipeline[T]) accept(c *cluster, seq uint64) (subject T, ok bool) {
	i := p.index(seq)
	if i < 0 {
		return subject, false
	}
	x := p.open[i]
	p.open = slices.Delete(p.open, i, i+1)
	c.peer(x.to).flight.adapt(x.bytes, c.env.now-x.sent)
	return x.subject, true
}

// takeLost closes the requests that are lost, and returns their subjects. Call it like cluster.checkForLoss.
func (p *pipeline[T]) takeLost(c *cluster) (lost []T) {
	// A LossCheck settles all earlier requests, so the lost ones are the oldest.
	for !p.isEmpty() && !c.checkForLoss(&p.open[0].request) {
		lost = append(lost, p.open[0].subject)
		p.open = slices.Delete(p.open, 0, 1)
	}
	return lost
}

// subjects returns what the open requests ask for.
func (p *pipeline[T]) subjects() (all []T) {
	for _, x := range p.open {
		all = append(all, x.subject)
	}
	return all
}

// takeAll closes all requests, and returns their subjects.
func (p *pipeline[T]) takeAll() []T {
	all := p.subjects()
	p.open = nil
	return all
}

// hasStalled reports whether there are requests whose answers are not worth waiting for.
func (p *pipeline[T]) hasStalled(c *cluster) bool {
	return !p.isEmpty() && !c.isAwaited(&p.open[0].request)
}
