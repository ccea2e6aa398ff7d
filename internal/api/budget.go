package api

import (
	"errors"
	"io"
	"net/http"
	"sync/atomic"
)

// budget limits the total size of the request bodies that the API holds. Without it, callers could
// fill the memory before the node's own limits apply.
type budget struct {
	maximum func() int64
	used    atomic.Int64
}

// part is one request's reservation in the budget.
type part struct {
	budget *budget
	taken  int64
}

var errBodyBudget = errors.New("the bodies of HTTP requests have reached limits.queued_bytes of this member; try again later")

// take reserves n more bytes. It returns false if that would exceed the budget.
func (p *part) take(n int64) bool {
	if n > 0 && p.budget.used.Add(n) > p.budget.maximum() {
		p.budget.used.Add(-n)
		return false
	}
	p.taken += max(n, 0)
	return true
}

// leave releases the request's reservation.
func (p *part) leave() { p.budget.used.Add(-p.taken) }

// growing wraps a request body of unknown length, and reserves budget for the bytes as they are
// read.
type growing struct {
	io.ReadCloser
	part *part
}

func (g *growing) Read(b []byte) (int, error) {
	n, err := g.ReadCloser.Read(b)
	if !g.part.take(int64(n)) {
		return 0, errBodyBudget
	}
	return n, err
}

// admit limits r's body to maximum bytes and reserves budget for it. It returns false, without
// reading the body, if the budget is exhausted. A body of unknown length is always admitted, and
// is charged as it is read.
func (p *part) admit(w http.ResponseWriter, r *http.Request, maximum int64) bool {
	r.Body = http.MaxBytesReader(w, r.Body, maximum)
	if r.ContentLength >= 0 {
		return p.take(min(r.ContentLength, maximum))
	}
	r.Body = &growing{r.Body, p}
	return true
}

func (s *Server) overloaded() *Problem {
	return problem("overloaded", "member %s holds %d bytes of HTTP requests, and limits.queued_bytes is %d; try again later", s.node.ID(), s.budget.used.Load(), s.budget.maximum())
}
