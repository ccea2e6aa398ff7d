package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/budget"
)

const (
	// bodyPatience is how long a body waits for memory.
	bodyPatience = time.Second
	// valueBytes is the least that a JSON value counts, beside its text. Its Go type may not be known yet.
	valueBytes = 64
	// memoryDivisor divides the member's memory into the most that one body may take, as text or decoded.
	memoryDivisor = 8
)

// maxMessageBody returns the limit of a body that carries a message. The largest message fits even if each
// of its bytes is escaped, as in \u0001, unless the member has too little memory to decode that. The limit
// is for messages of at least minMessage bytes, even if the member allows only smaller ones.
func maxMessageBody(b *budget.Budget, minMessage int64) int64 {
	const escapeBytes, envelopeBytes = 6, 64 << 10
	bytes := escapeBytes*max(cmp.Or(b.HTTPRequests.MaxMessage.Load(), protocol.DefaultState), minMessage) + envelopeBytes
	return max(withinMemory(b, bytes), maxBody)
}

// withinMemory lowers a limit for one body to what the member's memory allows.
func withinMemory(b *budget.Budget, bytes int64) int64 {
	if memory := b.HTTPRequests.Memory.Load(); memory > 0 {
		return min(bytes, memory/memoryDivisor)
	}
	return bytes
}

var (
	errBodyBudget = errors.New("too many large HTTP requests are in progress; " +
		"try again later, or raise limits.queued_bytes and limits.memory")
	errBodyValues = fmt.Errorf("the body contains more than %d JSON values; split it into several requests",
		codec.MaxJSONValues)
)

type controllerKey struct{}

// WithController returns a context for the request that w answers. It lets the handler interrupt a stalled
// upload, even behind middleware whose ResponseWriter has no method Unwrap.
func WithController(ctx context.Context, w http.ResponseWriter) context.Context {
	return context.WithValue(ctx, controllerKey{}, w)
}

// meteredBody is a request body whose bytes hold memory of an account, from their arrival until it is
// released. Otherwise callers could fill the memory before the node's own limits apply. A body up to
// budget.SmallBytes costs no more than its connection does, and is not counted.
type meteredBody struct {
	io.ReadCloser
	w               http.ResponseWriter
	memory          budget.Arrival
	maxBytes        int64
	maxDecodedBytes int
	message         reflect.Type // of the actor method as which the body is decoded later; may be nil

	read    int
	decoded int   // estimated bytes of its values
	err     error // of all further reads
}

// meterBody limits the body of r to maxBytes, and counts it in a, an account of the budget of. If it finds no
// memory, or is evicted for its slowness, a read fails with errBodyBudget. The caller must call release
// before its handler returns.
func meterBody(w http.ResponseWriter, r *http.Request, of *budget.Budget, a *budget.Arrivals, maxBytes int64) *meteredBody {
	b := &meteredBody{ReadCloser: http.MaxBytesReader(w, r.Body, maxBytes), w: w, maxBytes: maxBytes,
		maxDecodedBytes: int(withinMemory(of, codec.MaxDecodedBytes))}
	if r.ContentLength > maxBytes {
		b.err = &http.MaxBytesError{Limit: maxBytes}
	}
	if original, ok := r.Context().Value(controllerKey{}).(http.ResponseWriter); ok {
		b.w = original
	}
	b.memory = budget.Arrival{Account: a, Began: time.Now(), Patience: bodyPatience, Interrupt: b.interrupt}
	r.Body = b
	return b
}

func (b *meteredBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	n, err := b.ReadCloser.Read(p)
	b.read += n
	b.err = err
	if !b.charge(n) {
		return 0, b.err
	}
	return n, err
}

// measure returns the size of a JSON text with the given number of values as a t, or zero if that is surely small.
func measure(text []byte, values int, t reflect.Type) codec.Size {
	if (values+1)*codec.MaxValueBytes(t) <= budget.SmallBytes {
		return codec.Size{}
	}
	return codec.MeasureJSON(text, t)
}

// admit takes the memory for decoding a JSON text that has the given number of values, or refuses the text.
func (b *meteredBody) admit(text []byte, values int, size codec.Size) error {
	if b.message != nil {
		size.Bytes += measure(text, values, b.message).Bytes
	}
	if err := size.Check(b.maxDecodedBytes); err != nil {
		return problem("bad-request", "the body is too large: %v", err)
	}
	if max(b.read, size.Bytes) <= budget.SmallBytes {
		return nil
	}
	return b.reserve(max(size.Bytes, values*valueBytes))
}

// reserve takes more memory for what the body is decoded to. The error is a Problem.
func (b *meteredBody) reserve(bytes int) error {
	b.decoded += bytes
	if !b.charge(bytes) {
		return problem("overloaded", "%v", b.err)
	}
	return nil
}

// charge updates the account after the body has grown by the given bytes, or has ended. If the body gets no
// memory, it sets b.err and reports false.
func (b *meteredBody) charge(added int) bool {
	if b.read+b.decoded <= budget.SmallBytes {
		return true
	}
	if (added > 0 && !b.memory.Grow(b.read+b.decoded)) || (b.err != nil && !b.memory.Finish()) {
		// After an interrupt, net/http cancels each further request on an HTTP/1 connection.
		b.w.Header().Set("Connection", "close")
		b.err = fmt.Errorf("%w; the limit is %d bytes", errBodyBudget, b.memory.Account.Limit())
		return false
	}
	return true
}

// replace makes content the body, once that has been read. It has the same limit, and adds to the same memory.
func (b *meteredBody) replace(content io.Reader) {
	b.ReadCloser = http.MaxBytesReader(b.w, io.NopCloser(content), b.maxBytes)
	if errors.Is(b.err, io.EOF) {
		b.err = nil
	}
}

func (b *meteredBody) interrupt() bool {
	return http.NewResponseController(b.w).SetReadDeadline(time.Unix(1, 0)) == nil
}

func (b *meteredBody) release() {
	if b.read+b.decoded > budget.SmallBytes {
		b.memory.Close()
	}
}

// valueCounter reads JSON text, and fails with errBodyValues beyond codec.MaxJSONValues.
type valueCounter struct {
	io.Reader
	codec.JSONCounter
}

func (c *valueCounter) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.Add(p[:n])
	if c.Values >= codec.MaxJSONValues {
		return 0, errBodyValues
	}
	return n, err
}
