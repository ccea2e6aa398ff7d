package wire

import (
	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// The flags of a digest; see the package comment. Most digests begin where the previous one ends, and the
// pieces of a divided range have one token. So these take 22 bytes.
const (
	digestFollows = 1 << iota
	digestHasOneToken
	digestHasEndKey
	digestIsDivisible
	allDigestFlags = 1<<iota - 1
)

// minDigestBytes is the minimum encoded size of a digest: its flags and its sum.
const minDigestBytes = 17

func (c *coder) digests(all *[]protocol.Digest) {
	var previousEnd protocol.Position
	list(c, all, minDigestBytes, unlimited, func(d *protocol.Digest) {
		if c.cluster >= upgrade.TokenParts {
			c.digestRange(d, previousEnd)
			previousEnd = d.End()
		} else {
			c.tokens(&d.TokenRange)
		}
		c.sum(&d.Sum)
	})
}

// digestRange encodes or decodes all of a digest but its sum.
func (c *coder) digestRange(d *protocol.Digest, previousEnd protocol.Position) {
	flags := digestFlags(d, previousEnd)
	c.u8(&flags)
	if flags > allDigestFlags {
		c.fail(ErrCorrupt)
	}
	start := d.Start()
	if flags&digestFollows != 0 {
		start = previousEnd
	} else {
		c.position(&start)
	}
	if c.dec {
		d.KeyRange = d.From(start)
		d.Last = d.First
		d.IsDivisible = flags&digestIsDivisible != 0
	}
	if flags&digestHasOneToken == 0 {
		c.u64((*uint64)(&d.Last))
	}
	if flags&digestHasEndKey != 0 {
		c.key(&d.EndKey)
	}
}

func digestFlags(d *protocol.Digest, previousEnd protocol.Position) (flags uint8) {
	if d.Start() == previousEnd {
		flags |= digestFollows
	}
	if d.First == d.Last {
		flags |= digestHasOneToken
	}
	if d.EndKey != (protocol.Key{}) {
		flags |= digestHasEndKey
	}
	if d.IsDivisible {
		flags |= digestIsDivisible
	}
	return flags
}

func (c *coder) sum(s *protocol.Sum) {
	c.u64(&s[0])
	c.u64(&s[1])
}
