package dedup

import (
	"bytes"
	"encoding/binary"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// record is one request in a page of the dedup table. Its encoding is:
//
//	flags    1 byte
//	id       request ID: length (1 byte), bytes
//	at       when it ran, in milliseconds on the key's clock (varint)
//	acked    only with flagNumbered: the request's session sequence number minus
//	         Request.AckedSeq (varint)
//	epoch    only with flagEpoch: version, number (varints), member (1 byte for its length, bytes)
//	seq      sequence number of its write within the epoch (varint)
//	failure  only with flagFailed: the code of the handler's error (varint), and its text: length
//	         (varint), bytes
//	answer   length (varint), bytes
type record struct {
	flags  byte
	id     []byte
	at     protocol.Time
	acked  uint64 // the session's acknowledged sequence number, see protocol.Request.AckedSeq
	epoch  []byte // encoded; may be inherited from an earlier record of the page
	seq    uint64
	code   uint16 // as protocol.Executed.AppCode
	text   []byte
	answer []byte
}

const (
	flagTooLong  = 1 // the answer exceeded MaxKept and was not stored, or was erased
	flagFailed   = 2 // the handler has returned an error
	flagEpoch    = 4 // the epoch differs from that of the previous record
	flagNumbered = 8 // the id comes from a Session and has a sequence number
)

// recordOverhead is a size hint for a dedup record without the handler's answer, in bytes.
const recordOverhead = 64

// newRecord returns the record for message e and its outcome x. It uses buf as scratch space
// for the id and the encoded epoch.
func newRecord(buf []byte, e *protocol.Execute, x *protocol.Executed, at protocol.Time) record {
	r := record{at: at, acked: e.AckedSeq, seq: e.Next.Seq, answer: x.Body}
	buf = append(buf, e.RequestID...)
	r.id = buf
	buf = buf[len(buf):]
	r.epoch = appendEpoch(buf, e.Next.Epoch)
	if e.AckedSeq > 0 {
		r.flags |= flagNumbered
	}
	switch {
	case len(x.Body)+len(x.Text) > MaxKept:
		r.flags |= flagTooLong
		r.answer = nil
	case x.AppCode != 0:
		r.flags |= flagFailed
		r.code = x.AppCode
		r.text = []byte(x.Text)
	}
	return r
}

// appendRecord appends the encoding of one request to a page of the dedup table. The epoch is
// omitted if it equals last, which is the epoch of the previous record or nil.
func appendRecord(dst []byte, r *record, last []byte) []byte {
	r.flags &^= flagEpoch
	if !bytes.Equal(r.epoch, last) {
		r.flags |= flagEpoch
	}
	dst = append(append(dst, r.flags, byte(len(r.id))), r.id...)
	dst = binary.AppendUvarint(dst, uint64(max(r.at, 0)/ms))
	if r.flags&flagNumbered != 0 {
		_, number := numberOf(r.id)
		dst = binary.AppendUvarint(dst, number-r.acked)
	}
	if r.flags&flagEpoch != 0 {
		dst = append(dst, r.epoch...)
	}
	dst = binary.AppendUvarint(dst, r.seq)
	if r.flags&flagFailed != 0 {
		dst = binenc.Append(binary.AppendUvarint(dst, uint64(r.code)), r.text)
	}
	return binenc.Append(dst, r.answer)
}

func appendEpoch(dst []byte, e protocol.Epoch) []byte {
	dst = binary.AppendUvarint(dst, e.Version)
	dst = binary.AppendUvarint(dst, e.Number)
	return append(append(dst, byte(len(e.Member))), e.Member...)
}

// parseRecords decodes the requests in a page of the dedup table, and appends them to rs, oldest
// first. It reports whether the page is well-formed and has at least one record.
func parseRecords(rs []record, data []byte) ([]record, bool) {
	var epoch []byte
	r := newReader(data)
	for r.More() {
		x := record{flags: r.Byte(), id: r.short(), at: timeFrom(r.Number())}
		if x.flags&flagNumbered != 0 {
			_, number := numberOf(x.id)
			x.acked = number - r.Number()
		}
		if x.flags&flagEpoch != 0 {
			// The epoch stays encoded. The following records inherit it unless they have their own.
			before := r.Rest()
			r.Number()
			r.Number()
			r.short()
			epoch = before[:len(before)-len(r.Rest())]
		}
		x.epoch, x.seq = epoch, r.Number()
		if x.flags&flagFailed != 0 {
			x.code = uint16(r.Number())
			x.text = r.Bytes()
		}
		x.answer = r.Bytes()
		rs = append(rs, x)
	}
	return rs, !r.Bad() && len(rs) > 0
}

// stamp returns the stamp of the request's write.
func (r record) stamp() protocol.Stamp {
	in := newReader(r.epoch)
	return protocol.Stamp{Epoch: in.epoch(), Seq: r.seq}
}

// reader decodes the pages and messages of this package.
type reader struct{ binenc.Reader }

func newReader(data []byte) reader { return reader{binenc.NewReader(data)} }

// short reads a byte string with a one-byte length prefix.
func (r *reader) short() []byte { return r.Take(uint64(r.Byte())) }

func (r *reader) epoch() protocol.Epoch {
	return protocol.Epoch{Version: r.Number(), Number: r.Number(), Member: string(r.short())}
}
