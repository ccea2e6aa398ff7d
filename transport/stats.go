package transport

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
)

// LaneStats counts the frames and bytes received and sent in one lane (traffic class).
type LaneStats struct{ FramesIn, FramesOut, BytesIn, BytesOut uint64 }

// Stats holds the traffic, connection and error counters of a Transport since it was created.
type Stats struct {
	Lanes map[string]LaneStats
	// Refused counts the inbound handshakes that failed, by the text of their error. The key
	// "other" counts those without a specific reason, such as a peer that disconnects or sends
	// nothing.
	Refused    map[string]uint64
	BadFrames  uint64 // connections closed because of an invalid frame
	Busy       uint64 // requests refused because their connection had too many in progress
	Reconnects uint64
	Renewed    uint64 // TLS connections replaced because of their age; see Config.Renew
	Open       int    // open connections
}

type laneCounters struct{ framesIn, framesOut, bytesIn, bytesOut atomic.Uint64 }

type counters struct {
	lanes           [lanes]laneCounters
	refused         [16]atomic.Uint64 // by codeOf
	badCertificates atomic.Uint64
	bad             atomic.Uint64
	busy            atomic.Uint64
	reconnects      atomic.Uint64
	renewed         atomic.Uint64
}

func (c *counters) in(l Lane, n int) {
	c.lanes[l].framesIn.Add(1)
	c.lanes[l].bytesIn.Add(uint64(n + headerSize))
}

func (c *counters) out(l Lane, n int) {
	c.lanes[l].framesOut.Add(1)
	c.lanes[l].bytesOut.Add(uint64(n + headerSize))
}

// countRefusal counts an inbound connection that was refused, or whose handshake failed.
func (c *counters) countRefusal(err error) {
	if code := codeOf(err); code == 0 && errors.Is(err, ErrCertificate) {
		c.badCertificates.Add(1)
	} else {
		c.refused[code].Add(1)
	}
}

// countIfBadFrame counts a connection that has ended in Stats.BadFrames, if err shows that an
// invalid frame was the cause.
func (c *counters) countIfBadFrame(err error) {
	if errors.Is(err, ErrFrame) && !isAny(err, io.EOF, net.ErrClosed) {
		c.bad.Add(1)
	}
}

// Stats returns a snapshot of the traffic, connection and error counters.
func (t *Transport) Stats() Stats {
	s := Stats{Lanes: map[string]LaneStats{}, BadFrames: t.stats.bad.Load(), Busy: t.stats.busy.Load(),
		Reconnects: t.stats.reconnects.Load(), Renewed: t.stats.renewed.Load()}
	for l := Messages; l < lanes; l++ {
		c := &t.stats.lanes[l]
		s.Lanes[l.class().String()] = LaneStats{
			FramesIn: c.framesIn.Load(), FramesOut: c.framesOut.Load(),
			BytesIn: c.bytesIn.Load(), BytesOut: c.bytesOut.Load(),
		}
	}
	s.Refused = map[string]uint64{
		"other":                t.stats.refused[0].Load(),
		ErrCertificate.Error(): t.stats.badCertificates.Load(),
	}
	for code, err := range refusals {
		s.Refused[err.Error()] = t.stats.refused[code].Load()
	}
	t.conns.mu.Lock()
	s.Open = len(t.conns.all)
	t.conns.mu.Unlock()
	return s
}
