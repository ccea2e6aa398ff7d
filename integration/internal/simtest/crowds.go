package simtest

import (
	"fmt"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// addCrowds makes most keys of a run the records of a few actors, so that they share tokens. The sizes are so
// small that these tokens have several parts, and take several answers and spools.
func (o *Options) addCrowds(r optionRand) {
	o.Load.Crowds = 1 + r.IntN(3)
	o.Load.Keys = 40 + r.IntN(60)
	o.Load.Others = true
	o.Load.Deletes = max(o.Load.Deletes, 0.1)
	o.Load.Gap = min(o.Load.Gap, 10*time.Millisecond*time.Duration(o.Load.Clients))
	z := &o.Cluster.Sizes
	z.PullEntries = 1 + r.IntN(3)
	z.PullScan = 4 + r.IntN(40)
	z.PullBytes = 1 + r.IntN(1500)
	z.SpoolBytes = 1 + r.IntN(8000)
	o.Cluster.OlderFor = r.some(0.4, time.Second, 2*o.Length)
}

// crowded returns the key that takes the place of the nth one, k. With Load.Crowds, lists and boxes are records.
func (o *Options) crowded(k protocol.Key, n int) protocol.Key {
	if o.Load.Crowds == 0 || k.Type != "list" && k.Type != "box" {
		return k
	}
	actor := protocol.Key{Type: k.Type, Name: fmt.Sprint("crowd", n%o.Load.Crowds)}
	return actor.Record(fmt.Sprintf("%-*s", protocol.RecordIDBytes, k.Name))
}

// dividesTokens checks that a message has parts of tokens only if its encoding does, and counts them.
func (c *checks) dividesTokens(h *host, m protocol.Message) {
	endsWithinToken := func(d protocol.Digest) bool { return d.KeyRange != d.AllKeys() }
	var point string
	switch b := m.Body.(type) {
	case *protocol.Compare:
		if c.s.o.Load.Crowds > 0 && m.Cluster < upgrade.TokenParts {
			c.s.reach("token-compared-whole")
		}
		if slices.ContainsFunc(b.Digests, endsWithinToken) {
			point = "token-compared-in-parts"
		}
	case *protocol.DiffRanges:
		if slices.ContainsFunc(b.Digests, endsWithinToken) {
			point = "token-filled-in-parts"
		}
	case *protocol.RangesDiffed:
		if len(b.Unlisted) > 0 {
			point = "unlisted-range"
		}
	case *protocol.RangesCopied:
		if b.NextKey != (protocol.Key{}) {
			point = "token-copied-in-parts"
		}
	}
	if point == "" {
		return
	}
	c.s.reach(point)
	if m.Cluster < upgrade.TokenParts {
		c.s.fail("%s sends a %T with a part of a token in cluster version %d", h.id, m.Body, m.Cluster)
	}
}

// countResumedToken counts an ingestion that begins at a token of which the disk has a copy already.
func (h *host) countResumedToken(first *protocol.Put) {
	token := first.Key.Token()
	hasToken := func(x protocol.StoredCopy) bool { return x.Key.Token() == token }
	if h.s.o.Load.Crowds > 0 && slices.ContainsFunc(h.cores[first.Shard].Snapshot(), hasToken) {
		h.s.reach("token-ingested-in-parts")
	}
}
