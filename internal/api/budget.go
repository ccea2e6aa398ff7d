package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"

	"chainmail/internal/budget"
)

var errBodyBudget = errors.New("too many large HTTP requests are in progress; " +
	"try again later, or raise limits.queued_bytes and limits.memory")

// meteredBody is a request body that holds memory of an account until it is released. Otherwise callers
// could fill the memory before the node's own limits apply.
type meteredBody struct {
	io.ReadCloser
	memory   budget.Holder
	read     int
	maxBytes int
}

// meterBody limits the body of r to maxBytes, and reserves its announced length. If that does not fit, the error
// matches errBodyBudget, and the body is not read. The caller must call release in any case.
func meterBody(w http.ResponseWriter, r *http.Request, a *budget.Account, maxBytes int64) (release func(), _ error) {
	b := &meteredBody{ReadCloser: http.MaxBytesReader(w, r.Body, maxBytes), memory: budget.Holder{Account: a}, maxBytes: int(maxBytes)}
	r.Body = b
	if err := b.reserve(int(min(max(r.ContentLength, 0), maxBytes))); err != nil {
		w.Header().Set("Connection", "close")
		return b.memory.Close, err
	}
	return b.memory.Close, nil
}

func (b *meteredBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.read += n
	// The length was not announced, or middleware decompresses the body. The reader's buffer doubles as it grows.
	if b.read > max(b.memory.Held(), budget.SmallBytes) {
		if err := b.reserve(min(2*b.read, b.maxBytes)); err != nil {
			return 0, err
		}
	}
	return n, err
}

// reserve replaces the reservation of the body.
func (b *meteredBody) reserve(bytes int) error {
	b.memory.Release(b.memory.Held())
	if !b.memory.Reserve(bytes) {
		return fmt.Errorf("%w; they may have %d bytes", errBodyBudget, b.memory.Account.Limit())
	}
	return nil
}
