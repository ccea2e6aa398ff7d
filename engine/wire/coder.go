package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Errors that Parse wraps. ErrShort means that the input is truncated, and ErrCorrupt that its
// content is invalid. ErrUnknownKind means that the message kind or the cluster version is
// unknown, because the sender runs a newer version.
var (
	ErrShort       = errors.New("message is cut off")
	ErrCorrupt     = errors.New("message is corrupt")
	ErrUnknownKind = errors.New("kind of message is unknown")
)

const (
	maxName = 2 << 10          // maximum bytes in the name of a key or page
	maxText = 16 << 10         // maximum bytes in a human-readable text; longer ones are truncated
	maxKept = 64               // maximum bytes in a word that is cached in names
	maxSpan = protocol.MaxWait // longer durations are clamped to this
)

// coder encodes or decodes the messages of one frame. Each field method "codes" a value: it
// encodes or decodes it, depending on dec, so that each layout is written only once. Other
// goroutines may be reading a message while it is encoded, so a field method may write through its
// pointer only when decoding. The value decoded into must be zero.
type coder struct {
	b     []byte // the output so far, or the whole input
	pos   int    // decoding: the next byte
	dec   bool   // decoding
	err   error
	now   protocol.Time
	words []string // the frame's string table so far; see "word" in the package comment
	// cluster is the sender's cluster version. A field added in a later version is present only if
	// cluster is high enough, as in: if c.cluster >= 2 { c.str(&b.New, maxName) }
	cluster int
	several bool // decoding: the frame has several messages
	pieces       // the caller reuses b after decoding, so decoded strings and data are copied into these
}

var coders = sync.Pool{New: func() any { return new(coder) }}

func newCoder(b []byte, dec bool, now protocol.Time) *coder {
	c := coders.Get().(*coder)
	c.b = b
	c.dec = dec
	c.now = now
	return c
}

// free returns a coder to the pool. What it has decoded remains valid.
func (c *coder) free() {
	clear(c.words)
	*c = coder{words: c.words[:0]}
	coders.Put(c)
}

// fail records the first error. When decoding, it also discards the remaining input, so that
// nothing more is read.
func (c *coder) fail(err error) {
	if c.err == nil {
		c.err = err
	}
	if c.dec {
		c.b = c.b[:c.pos]
	}
}

// end finishes decoding and returns the first error, or nil. Trailing bytes are an error.
func (c *coder) end() error {
	if c.left() > 0 {
		c.fail(ErrCorrupt)
	}
	if c.err != nil {
		return fmt.Errorf("at byte %d: %w", c.pos, c.err)
	}
	return nil
}

func (c *coder) left() int { return len(c.b) - c.pos }

// take returns the next n bytes, or nil if fewer are left.
func (c *coder) take(n int) []byte {
	if n > c.left() {
		c.fail(ErrShort)
		return nil
	}
	c.pos += n
	return c.b[c.pos-n : c.pos : c.pos]
}

func (c *coder) readByte() uint8 {
	if i := c.pos; uint(i) < uint(len(c.b)) {
		c.pos++
		return c.b[i]
	}
	c.fail(ErrShort)
	return 0
}

func (c *coder) u8(v *uint8) {
	if c.dec {
		*v = c.readByte()
	} else {
		c.b = append(c.b, *v)
	}
}

func (c *coder) u16(v *uint16) {
	if !c.dec {
		c.b = binary.BigEndian.AppendUint16(c.b, *v)
	} else if b := c.take(2); b != nil {
		*v = binary.BigEndian.Uint16(b)
	}
}

func (c *coder) u64(v *uint64) {
	if !c.dec {
		c.b = binary.BigEndian.AppendUint64(c.b, *v)
	} else if b := c.take(8); b != nil {
		*v = binary.BigEndian.Uint64(b)
	}
}

func (c *coder) uv(v *uint64) {
	if c.dec {
		*v = c.readNumber()
	} else {
		c.b = binary.AppendUvarint(c.b, *v)
	}
}

// readNumber decodes a varint. It returns 0 after an error.
func (c *coder) readNumber() uint64 {
	if i := c.pos; uint(i) < uint(len(c.b)) && c.b[i] < 0x80 { // most numbers have one byte
		c.pos++
		return uint64(c.b[i])
	}
	b := c.b[c.pos:]
	x, n := binary.Uvarint(b)
	switch {
	case n == 0:
		c.fail(ErrShort)
	case n < 0 || b[n-1] == 0: // more than 64 bits, or not the shortest encoding
		c.fail(ErrCorrupt)
	default:
		c.pos += n
		return x
	}
	return 0
}

// readBytes decodes a length-prefixed byte string of at most maximum bytes. The result aliases the
// input.
func (c *coder) readBytes(maximum int) []byte {
	n := c.readNumber()
	switch {
	case n > uint64(c.left()):
		c.fail(ErrShort)
	case n > uint64(maximum):
		c.fail(ErrCorrupt)
	default:
		c.pos += int(n)
		return c.b[c.pos-int(n) : c.pos]
	}
	return nil
}

func (c *coder) flag(v *bool) {
	var x uint8
	if *v {
		x = 1
	}
	c.u8(&x)
	if x > 1 {
		c.fail(ErrCorrupt)
	}
	if c.dec {
		*v = x == 1
	}
}

// num encodes or decodes an integer from 0 to maximum, as a varint. Any other value is an error.
func (c *coder) num(v *int, maximum int) {
	x := uint64(*v)
	c.uv(&x)
	if x > uint64(maximum) {
		c.fail(ErrCorrupt)
		x = 0
	}
	if c.dec {
		*v = int(x)
	}
}

// size encodes or decodes the length of a list, and returns it. The arguments are the length to
// encode and the minimum encoded size of an element. Decoding fails if the remaining input is too
// short for that many elements, so that a corrupt length cannot cause a large allocation.
func (c *coder) size(have, minimum int) int {
	if !c.dec {
		c.b = binary.AppendUvarint(c.b, uint64(have))
		return have
	}
	x := c.readNumber()
	if left := uint64(c.left()); x > left || x*uint64(minimum) > left { // the product alone could overflow
		c.fail(ErrShort)
		return 0
	}
	return int(x)
}

// unlimited is the length limit for a list that may be as long as fits into the frame.
const unlimited = math.MaxInt

// list encodes or decodes a list of at most maxItems items. minBytes is the minimum encoded size
// of an item.
func list[T any](c *coder, items *[]T, minBytes, maxItems int, item func(*T)) {
	n := c.size(len(*items), minBytes)
	if c.dec && n > maxItems {
		c.fail(ErrCorrupt)
		return
	}
	if c.dec && n > 0 {
		*items = make([]T, n)
	}
	for i := 0; i < n && c.err == nil; i++ {
		item(&(*items)[i])
	}
}

func (c *coder) bytes(v *[]byte) {
	if c.dec {
		*v = c.keepData(nil, c.readBytes(math.MaxInt), c.left())
	} else {
		c.b = binenc.Append(c.b, *v)
	}
}

// span encodes or decodes a time.Duration as a varint, clamped to the range from 0 to maxSpan.
func (c *coder) span(v *time.Duration) {
	x := uint64(min(max(*v, 0), maxSpan))
	c.uv(&x)
	if c.dec {
		*v = time.Duration(min(x, uint64(maxSpan)))
	}
}

func (c *coder) str(v *string, maximum int) {
	if !c.dec {
		c.b = binenc.Append(c.b, *v)
	} else if b := c.readBytes(maximum); len(b) > 0 && (c.cut || c.several) {
		*v = c.cutText("", b, c.left())
	} else {
		*v = string(b)
	}
}

// text encodes or decodes a human-readable string, such as an error message. It truncates it to
// maxText bytes.
func (c *coder) text(v *string) {
	s := (*v)[:min(len(*v), maxText)]
	c.str(&s, maxText)
	if c.dec {
		*v = s
	}
}

// word encodes or decodes a string that is likely to repeat, such as a member ID, as an index into
// the frame's string table. On its first occurrence, the string itself follows the index.
func (c *coder) word(v *string) {
	if c.dec {
		*v = c.readWord()
	} else if i := slices.Index(c.words, *v); i >= 0 {
		c.b = binenc.AppendNumber(c.b, uint64(i))
	} else {
		c.b = binenc.Append(binenc.AppendNumber(c.b, uint64(len(c.words))), *v)
		c.words = append(c.words, *v)
	}
}

func (c *coder) readWord() string {
	i := c.readNumber()
	switch n := uint64(len(c.words)); {
	case i > n:
		c.fail(ErrCorrupt)
		return ""
	case i == n:
		c.words = append(c.words, name(c.readBytes(maxName)))
	}
	return c.words[i]
}

// names is a direct-mapped cache that interns recently decoded strings. It saves allocations,
// because the same member IDs, types and methods occur in every message.
var names [512]atomic.Pointer[string]

func name(b []byte) string {
	if len(b) <= 1 {
		return string(b) // does not allocate
	}
	// The hash has no random seed. A collision costs only allocations, and they should be the same in each run.
	last := &names[crc32.ChecksumIEEE(b)%uint32(len(names))]
	if s := last.Load(); s != nil && *s == string(b) {
		return *s
	}
	s := string(b)
	if len(s) <= maxKept {
		last.Store(&s)
	}
	return s
}

func (c *coder) key(k *protocol.Key) {
	c.word(&k.Type)
	c.str(&k.Name, maxName)
}

func (c *coder) keys(ks *[]protocol.Key) { list(c, ks, 2, unlimited, c.key) }

func (c *coder) epoch(e *protocol.Epoch) {
	c.uv(&e.Version)
	c.uv(&e.Number)
	c.word(&e.Member)
}

func (c *coder) stamp(s *protocol.Stamp) {
	c.epoch(&s.Epoch)
	c.uv(&s.Seq)
}

func (c *coder) code(v *protocol.Code) {
	c.u8((*uint8)(v))
	if *v > protocol.CodeAgreed {
		c.fail(ErrCorrupt)
	}
}

func (c *coder) names(ss *[]string) {
	list(c, ss, 1, unlimited, func(s *string) { c.str(s, maxName) })
}

// deadline encodes or decodes a deadline as the time remaining, in microseconds, because the
// clocks of members cannot be compared.
func (c *coder) deadline(t *protocol.Time) {
	left := uint64(min(max(*t-c.now, 0), protocol.Time(protocol.MaxWait))) / 1000
	c.uv(&left)
	if left > uint64(protocol.MaxWait/1000) {
		c.fail(ErrCorrupt)
		return
	}
	if c.dec {
		*t = c.now + protocol.Time(left)*1000
	}
}
