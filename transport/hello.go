package transport

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
)

// Class tells what a connection carries: Raft, requests between members, one lane of one-way
// frames, heartbeats or a client's requests.
type Class uint8

const (
	ClassRaft Class = iota + 1
	ClassControl
	ClassMessages
	ClassReplication
	ClassBulk
	ClassHeartbeat
	ClassClient // opened by clients, see [Transport.Request]
)

// String returns the name of the class, as in logs.
func (c Class) String() string {
	if c < ClassRaft || c > ClassClient {
		return fmt.Sprintf("class(%d)", uint8(c))
	}
	return [...]string{"raft", "control", "messages", "replication", "bulk", "heartbeat", "client"}[c-1]
}

// isForJoining reports whether a process needs connections of this class in order to join a
// cluster.
func (c Class) isForJoining() bool { return c == ClassRaft || c == ClassControl }

// Identity is what a member or a client sends about itself when a connection opens.
type Identity struct {
	ClusterID   string // "" until the process has joined or formed a cluster
	Member      string // or the name of a client
	Incarnation uint64
	Version     uint64 // version of the sender's placement
	RingDigest  uint64 // digest of that placement's rings
	// Generation distinguishes the Raft logs of one cluster: it increases when the Raft log is
	// formed again by a recovery. It is 0 unless the member knows a leader.
	Generation uint64
	// MinVersion is the lowest placement version with which a member may serve. Lower ones belong to
	// a Raft log whose members were declared lost after a recovery.
	MinVersion uint64
	// Start identifies this start of the process. Clock is the reading of that process's monotonic
	// clock, in nanoseconds. The receiver uses both as a baseline to measure the delay of later
	// messages.
	Start, Clock uint64
}

// isOutdatedBy reports whether the placement of id is below the minimum version of another member of
// its cluster, and id does not know that yet.
func (id Identity) isOutdatedBy(other Identity) bool {
	return id.ClusterID == other.ClusterID && max(id.Version, id.MinVersion) < other.MinVersion
}

// numbers returns pointers to the integer fields of id in their order on the wire, for encoding
// and decoding the handshake.
func (id *Identity) numbers() []*uint64 {
	return []*uint64{&id.Incarnation, &id.Version, &id.RingDigest, &id.Generation, &id.MinVersion, &id.Start, &id.Clock}
}

const (
	helloMagic   = "CML\n"
	refusedMagic = "CMLX"
	protocol     = 14
	headLen      = 8 // bytes read first, to identify a handshake message
	helloFixed   = 10
	maxHello     = 600
	maxIdent     = 128
	maxReason    = 1024
	tlsHandshake = 22 // first byte of a TLS handshake record
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

type hello struct {
	lowest, highest uint8
	class           Class
	id              Identity
}

func (h hello) append(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, helloMagic...)
	dst = append(dst, h.lowest, h.highest, uint8(h.class), 0, 0, 0)
	for _, s := range []string{h.id.ClusterID, h.id.Member} {
		dst = append(dst, uint8(len(s)))
		dst = append(dst, s...)
	}
	for _, x := range h.id.numbers() {
		dst = binary.BigEndian.AppendUint64(dst, *x)
	}
	binary.BigEndian.PutUint16(dst[start+8:], uint16(len(dst)-start-helloFixed+4))
	return binary.BigEndian.AppendUint32(dst, crc32.Checksum(dst[start:], castagnoli))
}

// parseHello decodes and verifies a complete HELLO, the handshake message in which a peer
// identifies itself. The package comment has its layout.
func parseHello(b []byte) (hello, error) {
	var h hello
	bad := func(why string) (hello, error) { return h, fmt.Errorf("hello: %s: %w", why, ErrFrame) }
	if len(b) < helloFixed+4 || len(b) > maxHello {
		return bad("length")
	}
	if string(b[:4]) != helloMagic || b[7] != 0 { // byte 7 is reserved
		return bad("first bytes")
	}
	if int(binary.BigEndian.Uint16(b[8:])) != len(b)-helloFixed {
		return bad("length")
	}
	body, sum := b[:len(b)-4], b[len(b)-4:]
	if crc32.Checksum(body, castagnoli) != binary.BigEndian.Uint32(sum) {
		return bad("checksum")
	}
	h.lowest = b[4]
	h.highest = b[5]
	h.class = Class(b[6])
	rest := body[helloFixed:]
	for _, s := range []*string{&h.id.ClusterID, &h.id.Member} {
		// Each name follows a byte with its length.
		if len(rest) < 1 || len(rest) < 1+int(rest[0]) || rest[0] > maxIdent {
			return bad("names")
		}
		*s = string(rest[1 : 1+rest[0]])
		rest = rest[1+rest[0]:]
	}
	numbers := h.id.numbers()
	if len(rest) != 8*len(numbers) {
		return bad("length")
	}
	for i, x := range numbers {
		*x = binary.BigEndian.Uint64(rest[8*i:])
	}
	if h.class < ClassRaft || h.class > ClassClient {
		return bad("class")
	}
	return h, nil
}

func appendRefused(dst []byte, err error) []byte {
	start := len(dst)
	text := err.Error()
	text = text[:min(len(text), maxReason)]
	dst = append(dst, refusedMagic...)
	dst = binary.BigEndian.AppendUint16(dst, cmp.Or(codeOf(err), codeOf(ErrFrame)))
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(text)))
	dst = append(dst, text...)
	return binary.BigEndian.AppendUint32(dst, crc32.Checksum(dst[start:], castagnoli))
}

// readHead reads the first bytes of a handshake message.
func readHead(r io.Reader) ([]byte, error) {
	head := make([]byte, headLen)
	_, err := io.ReadFull(r, head)
	return head, err
}

// readMore reads the next n bytes of a handshake message, and appends them to its first bytes b.
func readMore(r io.Reader, b []byte, n int) ([]byte, error) {
	all := append(b, make([]byte, n)...)
	_, err := io.ReadFull(r, all[len(b):])
	return all, noEOF(err)
}

// readAnswer reads the listener's HELLO. If the listener refuses, readAnswer returns its reason
// as an error.
func readAnswer(r io.Reader) (hello, error) {
	head, err := readHead(r)
	if err != nil {
		return hello{}, err
	}
	return readAnswerAfter(r, head)
}

func readAnswerAfter(r io.Reader, head []byte) (hello, error) {
	if string(head[:4]) != refusedMagic {
		return readHelloAfter(r, head)
	}
	n := int(binary.BigEndian.Uint16(head[6:]))
	if n > maxReason {
		return hello{}, fmt.Errorf("refusal of %d bytes: %w", n, ErrFrame)
	}
	b, err := readMore(r, head, n+4)
	if err != nil {
		return hello{}, err
	}
	if crc32.Checksum(b[:len(b)-4], castagnoli) != binary.BigEndian.Uint32(b[len(b)-4:]) {
		return hello{}, fmt.Errorf("refusal: checksum: %w", ErrFrame)
	}
	reason := cmp.Or(refusals[binary.BigEndian.Uint16(b[4:])], ErrFrame)
	return hello{}, fmt.Errorf("refused: %s: %w", b[8:len(b)-4], reason)
}

func readHello(r io.Reader) (hello, error) {
	head, err := readHead(r)
	if err != nil {
		return hello{}, err
	}
	return readHelloAfter(r, head)
}

// readHelloAfter reads the rest of a HELLO that begins with head. It recognizes a dialer with other
// settings for TLS or the cluster key, so that the error can tell the operator what to fix.
func readHelloAfter(r io.Reader, head []byte) (hello, error) {
	if head[0] == tlsHandshake {
		return hello{}, fmt.Errorf("the dialer uses TLS and the listener does not: %w", ErrProtocol)
	}
	if string(head[:4]) == keyMagic {
		readMore(r, head, len(keyMagic)+nonceLen-headLen) // closing with unread data could discard the refusal
		return hello{}, fmt.Errorf("the dialer has a cluster key and the listener has none; "+
			`give all members the same "cluster_key_file": %w`, ErrClusterKey)
	}
	if err := httpError(head); err != nil {
		return hello{}, err
	}
	if string(head[:4]) != helloMagic {
		return hello{}, fmt.Errorf("hello: first bytes %q: %w", head[:4], errBadMagic)
	}
	b, err := readMore(r, head, helloFixed-headLen)
	if err != nil {
		return hello{}, err
	}
	n := int(binary.BigEndian.Uint16(b[8:]))
	if n > maxHello-helloFixed { // check before allocating: the peer may be anybody
		return hello{}, fmt.Errorf("hello of %d bytes: %w", n, ErrFrame)
	}
	if b, err = readMore(r, b, n); err != nil {
		return hello{}, err
	}
	return parseHello(b)
}
