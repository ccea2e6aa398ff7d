package detector

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrReport is the error for a heartbeat whose payload is not a valid Report.
var ErrReport = errors.New("report of a heartbeat cannot be read")

const (
	maxListLen = 1<<16 - 1
	maxNameLen = 1<<8 - 1

	flagHangs = 1
	flagFull  = 2
)

// Append appends the encoding of r, which is the payload of a heartbeat, to dst:
//
//	revision (8)
//	flags (1): 1 Hangs, 2 Full
//	Unreachable: number of members (2), then the length (1) and the id of each
//	Yielding: the same
//	Unknown: the same
//	Degraded: the same
//	Start (8), Seq (8)
func (r Report) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, r.Revision)
	var flags byte
	if r.Hangs {
		flags |= flagHangs
	}
	if r.Full {
		flags |= flagFull
	}
	dst = append(dst, flags)
	for _, ids := range [][]string{r.Unreachable, r.Yielding, r.Unknown, r.Degraded} {
		dst = appendList(dst, ids)
	}
	dst = binary.BigEndian.AppendUint64(dst, r.Start)
	return binary.BigEndian.AppendUint64(dst, r.Seq)
}

func appendList(dst []byte, ids []string) []byte {
	ids = ids[:min(len(ids), maxListLen)]
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(ids)))
	for _, id := range ids {
		id = id[:min(len(id), maxNameLen)]
		dst = append(append(dst, uint8(len(id))), id...)
	}
	return dst
}

// Parse decodes the payload of a heartbeat. Trailing bytes are an error.
func Parse(b []byte) (r Report, err error) {
	if len(b) < 9 || b[8] > flagHangs|flagFull {
		return r, fmt.Errorf("%d bytes that begin with %x: %w", len(b), b[:min(len(b), 9)], ErrReport)
	}
	r.Revision = binary.BigEndian.Uint64(b)
	r.Hangs = b[8]&flagHangs != 0
	r.Full = b[8]&flagFull != 0
	b = b[9:]
	for _, ids := range []*[]string{&r.Unreachable, &r.Yielding, &r.Unknown, &r.Degraded} {
		*ids, b, err = parseList(b)
		if err != nil {
			return Report{}, err
		}
	}
	if len(b) != 16 {
		return Report{}, fmt.Errorf("%d bytes follow the lists of the report, want 16: %w", len(b), ErrReport)
	}
	r.Start = binary.BigEndian.Uint64(b)
	r.Seq = binary.BigEndian.Uint64(b[8:])
	return r, nil
}

func parseList(b []byte) (ids []string, rest []byte, err error) {
	if len(b) < 2 {
		return nil, nil, fmt.Errorf("the report ends before a list: %w", ErrReport)
	}
	n := int(binary.BigEndian.Uint16(b))
	b = b[2:]
	for range n {
		if len(b) < 1 || len(b) < 1+int(b[0]) {
			return nil, nil, fmt.Errorf("the report ends in a list of %d members: %w", n, ErrReport)
		}
		end := 1 + int(b[0])
		ids = append(ids, string(b[1:end]))
		b = b[end:]
	}
	return ids, b, nil
}
