package wire

import (
	"encoding/binary"
	"math"

	"chainmail/engine/core"
	"chainmail/internal/fields"
)

// Commits, the agreements of replicas and the answers to callers make up most of the traffic. For
// speed, their layouts are written once for each direction. TestRoundTrip checks that both agree.

func (c *coder) accept(m *core.Accept) {
	if c.dec {
		m.Op = c.readUint64()
		c.readKey(&m.Key)
		c.readStamp(&m.Stamp)
		c.readStamp(&m.Prev)
		m.Full = c.readFlag()
		if n := c.readSize(pageLeast); n > 0 {
			m.Pages = make([]core.Page, n)
		}
		for i := 0; i < len(m.Pages) && c.err == nil; i++ {
			c.readPage(&m.Pages[i], &m.Stamp, nil)
		}
	} else {
		b := binary.BigEndian.AppendUint64(c.b, m.Op)
		b = c.appendKey(b, &m.Key)
		b = c.appendStamp(b, &m.Stamp)
		b = c.appendStamp(b, &m.Prev)
		b = appendFlag(b, m.Full)
		b = fields.AppendNumber(b, uint64(len(m.Pages)))
		for i := range m.Pages {
			b = c.appendPage(b, &m.Pages[i], &m.Stamp, nil)
		}
		c.b = b
	}
	c.names(&m.Removed)
}

func (c *coder) agreement(m *core.Accepted) {
	if c.dec {
		m.Op = c.readUint64()
		c.readKey(&m.Key)
		m.Code = c.readCode()
		c.readEpoch(&m.Promised)
		return
	}
	b := binary.BigEndian.AppendUint64(c.b, m.Op)
	b = c.appendKey(b, &m.Key)
	b = append(b, uint8(m.Code))
	c.b = c.appendEpoch(b, &m.Promised)
}

func (c *coder) answer(m *core.Answer) {
	r := &m.Result
	if c.dec {
		m.ID = c.readUint64()
		r.Code = c.readCode()
		if b := c.take(2); b != nil {
			r.AppCode = binary.BigEndian.Uint16(b)
		}
		r.Text = c.readString(maxText)
		r.Body = c.keepData(nil, c.readBytes(math.MaxInt))
		c.readStamp(&r.Stamp)
		r.Owner = c.readWord()
		r.Version = c.readNumber()
		r.Left = c.readFlag()
		return
	}
	b := binary.BigEndian.AppendUint64(c.b, m.ID)
	b = append(b, uint8(r.Code))
	b = binary.BigEndian.AppendUint16(b, r.AppCode)
	b = fields.Append(b, r.Text[:min(len(r.Text), maxText)])
	b = fields.Append(b, r.Body)
	b = c.appendStamp(b, &r.Stamp)
	b = c.appendWord(b, r.Owner)
	b = fields.AppendNumber(b, r.Version)
	c.b = appendFlag(b, r.Left)
}
