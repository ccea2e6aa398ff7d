package transport

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"time"
)

type frameType uint8

const (
	oneWay frameType = iota
	request
	response
	failure
	cancel
	ping
	pong
)

const (
	headerSize = 20
	// readStep is how many bytes of a payload buffer are allocated ahead of the data. It is also
	// the size of the read buffer for a client, of which a member may have a thousand.
	readStep = 16 << 10
	// maxReadBuffer is the size of the read buffer for another member.
	maxReadBuffer = 64 << 10
	// writeStep is how many bytes a connection must accept within one writeTimeout.
	writeStep = 256 << 10
	// deadlineSlack is how stale the read deadline may get before it is extended. This saves a
	// call of SetReadDeadline on most reads.
	deadlineSlack = 100 * time.Millisecond
	maxControl    = 1 << 20
	maxFrame      = 16 << 20
)

// MaxPayload is the largest payload of a one-way frame, in bytes.
const MaxPayload = maxFrame

func maxPayloadOf(c Class) int {
	if c == ClassControl {
		return maxControl
	}
	return maxFrame
}

type frame struct {
	kind        uint8
	typ         frameType
	correlation uint64
	payload     []byte
}

// beginFrame starts a frame by appending its header to dst. The caller then appends the payload
// and calls endFrame, which fills in the length and the checksum.
func beginFrame(dst []byte, kind uint8, typ frameType, correlation uint64) []byte {
	dst = append(dst, kind, uint8(typ), 0, 0, 0, 0, 0, 0)
	dst = binary.BigEndian.AppendUint64(dst, correlation)
	return append(dst, 0, 0, 0, 0)
}

func endFrame(dst []byte, start int) {
	h := dst[start : start+headerSize]
	payload := dst[start+headerSize:]
	binary.BigEndian.PutUint32(h[4:], uint32(len(payload)))
	binary.BigEndian.PutUint32(h[16:], frameSum(h, payload))
}

func frameSum(header, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(header[:16], castagnoli), castagnoli, payload)
}

func appendFrame(dst []byte, f frame) []byte {
	start := len(dst)
	dst = beginFrame(dst, f.kind, f.typ, f.correlation)
	dst = append(dst, f.payload...)
	endFrame(dst, start)
	return dst
}

// frameReader reads the frames of one connection. A payload is valid until the next call.
type frameReader struct {
	conn     net.Conn // nil: no deadlines
	r        *bufio.Reader
	limit    int
	large    largeFrameGate // nil: all frames up to limit are read
	head     [headerSize]byte
	buf      []byte
	deadline time.Time // the deadline that was set last
}

// largeFrameGate decides whether a frame larger than readStep may take memory.
type largeFrameGate interface {
	// admitLarge gets a frame with the first chunk of its payload. Unless it fails, release is called when
	// the reading of that frame has ended.
	admitLarge(f frame) (release func(), err error)
	// growLarge is called before the buffer of that frame grows to size bytes.
	growLarge(f frame, size int) error
}

// newFrameReader returns a reader for frames of up to limit bytes. Connections for small frames
// get a small buffer, because a member has several to each other member.
func newFrameReader(conn net.Conn, limit int) *frameReader {
	const minBufferBytes = 512
	bufferBytes := min(max(limit/16, minBufferBytes), maxReadBuffer)
	return &frameReader{conn: conn, r: bufio.NewReaderSize(conn, bufferBytes), limit: limit}
}

// newClientFrameReader returns a reader for the requests of a client.
func newClientFrameReader(conn net.Conn, large largeFrameGate) *frameReader {
	return &frameReader{conn: conn, r: bufio.NewReaderSize(conn, readStep), limit: maxFrame, large: large}
}

// fill reads the next len(b) bytes of a frame. Each chunk gets a new read deadline, so that a slow
// connection is not mistaken for a dead one. A deadline set within the last deadlineSlack is
// reused.
func (fr *frameReader) fill(b []byte) error {
	if fr.conn != nil && fr.r.Buffered() < len(b) {
		if until := time.Now().Add(idleTimeout); until.Sub(fr.deadline) > deadlineSlack {
			fr.deadline = until
			fr.conn.SetReadDeadline(until)
		}
	}
	_, err := io.ReadFull(fr.r, b)
	return err
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF. It is used for reads inside a frame, to
// distinguish a truncated frame from a clean close between frames.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// hasFrame reports whether the next frame is completely buffered.
func (fr *frameReader) hasFrame() bool {
	b, _ := fr.r.Peek(fr.r.Buffered())
	return len(b) >= headerSize && binary.BigEndian.Uint32(b[4:]) <= uint32(len(b)-headerSize)
}

// next reads and verifies the next frame. The package comment has its layout. If the gate refuses
// the frame with ErrBusy, next skips its payload, and returns its header with that error.
func (fr *frameReader) next() (frame, error) {
	h := fr.head[:]
	if err := fr.fill(h); err != nil {
		return frame{}, err
	}
	f := frame{kind: h[0], typ: frameType(h[1]), correlation: binary.BigEndian.Uint64(h[8:])}
	size := binary.BigEndian.Uint32(h[4:])
	knownType := f.typ <= pong
	reservedAreZero := h[2] == 0 && h[3] == 0
	if !knownType || !reservedAreZero {
		return frame{}, fmt.Errorf("frame header %x: %w", h, ErrFrame)
	}
	if size > uint32(fr.limit) {
		return frame{}, fmt.Errorf("frame of %d bytes, at most %d: %w", size, fr.limit, ErrFrame)
	}
	n := int(size)
	buf := fr.buf[:0]
	// Grow the buffer only as bytes arrive. Otherwise a header alone would let a peer allocate the
	// maximum size.
	for len(buf) < n {
		old := len(buf)
		// Take larger steps if the buffer already has the capacity.
		step := min(n-old, max(readStep, min(cap(buf)-old, writeStep)))
		if cap(buf) < old+step {
			// Double it. With the smaller steps of append, copying took a third of the processor time
			// of large writes.
			more := min(n-old, max(step, old))
			if old > 0 && fr.large != nil {
				if err := fr.large.growLarge(f, old+more); err != nil {
					return f, cmp.Or(fr.skip(frameSum(h, buf), n-old), err)
				}
			}
			buf = slices.Grow(buf, more)
		}
		buf = buf[:old+step]
		if err := fr.fill(buf[old:]); err != nil {
			return frame{}, noEOF(err)
		}
		beginsLargeFrame := old == 0 && n > readStep
		if beginsLargeFrame && fr.large != nil {
			first := f
			first.payload = buf
			release, err := fr.large.admitLarge(first)
			if errors.Is(err, ErrBusy) {
				return f, cmp.Or(fr.skip(frameSum(h, buf), n-len(buf)), err)
			}
			if err != nil {
				return frame{}, err
			}
			defer release()
		}
	}
	fr.buf = buf
	// A small frame frees a large buffer. But a bulk transfer mixes small and large one-way
	// frames, so it keeps up to keepBytes until the next ping.
	// A client's connection keeps no large buffer, because no budget counts it.
	oversized := cap(fr.buf) > readStep && (n < readStep/4 || fr.large != nil)
	keepForBulk := f.typ == oneWay && cap(fr.buf) <= keepBytes
	if oversized && !keepForBulk {
		fr.buf = nil
	}
	f.payload = buf
	if err := fr.verify(frameSum(h, buf)); err != nil {
		return frame{}, err
	}
	return f, nil
}

// skip reads and discards the last bytes of a payload. sum is the checksum of the frame up to them. It
// verifies the checksum, because a refusal with a corrupt correlation ID would reach another request.
func (fr *frameReader) skip(sum uint32, bytes int) error {
	buf := make([]byte, readStep)
	for left := bytes; left > 0; left -= len(buf) {
		chunk := buf[:min(left, len(buf))]
		if err := fr.fill(chunk); err != nil {
			return noEOF(err)
		}
		sum = crc32.Update(sum, castagnoli, chunk)
	}
	return fr.verify(sum)
}

// verify compares a checksum with that in the header of the current frame.
func (fr *frameReader) verify(sum uint32) error {
	if sum != binary.BigEndian.Uint32(fr.head[16:]) {
		return fmt.Errorf("frame of kind %d: checksum: %w", fr.head[0], ErrFrame)
	}
	return nil
}

// writeAll writes data in chunks of writeStep bytes, each with its own deadline. Each full chunk
// also extends the read deadline: it shows that the peer is reading, and the peer cannot answer a
// ping until it has read all the bytes before it.
func writeAll(conn net.Conn, data []byte) error {
	for len(data) > 0 {
		step := data[:min(len(data), writeStep)]
		conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		if _, err := conn.Write(step); err != nil {
			return err
		}
		if len(step) == writeStep {
			conn.SetReadDeadline(time.Now().Add(idleTimeout))
		}
		data = data[len(step):]
	}
	return nil
}
