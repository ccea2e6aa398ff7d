package api

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/budget"
	"chainmail/internal/scan"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	// Unsent data exists up to three times: as stored, as JSON, and as an event.
	unsentCopies = 3
	// A reader that takes less than writeStepBytes in stallTimeout loses its connection if another
	// response needs the memory.
	writeStepBytes = 256 << 10
	stallTimeout   = 2 * time.Second
	// A stream may read data that it never sends, so its count is cleared after streamIdleTime
	// without a write.
	streamIdleTime = stallTimeout / 2
)

// meter counts the unsent data of one response. The fields after unsent are guarded by unsent.Mu.
type meter struct {
	http.ResponseWriter
	unsent     *budget.Answers
	bytes      int
	isWriting  bool
	progressed time.Time // when it last got data to send, or began a step of a write
}

func newMeter(b *budget.Budget, w http.ResponseWriter) *meter {
	return &meter{ResponseWriter: w, unsent: &b.HTTPAnswers}
}

// set sets the unsent bytes of the response. The caller holds unsent.Mu.
func (m *meter) set(bytes int) {
	if m.bytes > budget.SmallBytes {
		delete(m.unsent.Large, m)
		m.unsent.Release(unsentCopies * m.bytes)
	}
	m.bytes = max(bytes, 0)
	if m.bytes > budget.SmallBytes {
		if m.unsent.Large == nil {
			m.unsent.Large = map[budget.Answer]bool{}
		}
		m.unsent.Large[m] = true
		m.unsent.Charge(unsentCopies * m.bytes)
	}
}

// hasSpace reports whether the account has room for more data, and aborts stalled responses to
// achieve that. The caller holds unsent.Mu.
func (m *meter) hasSpace() bool {
	for other := range m.unsent.Large {
		if m.unsent.Used() < m.unsent.Limit() {
			return true
		}
		other.ReleaseIfStalled()
	}
	return m.unsent.Reserve(0, 0)
}

// ReleaseIfStalled implements budget.Answer.
func (m *meter) ReleaseIfStalled() {
	switch quiet := time.Since(m.progressed); {
	case m.isWriting && quiet >= stallTimeout:
		// This needs the lock, because a ResponseWriter is invalid once its handler has returned. It
		// fails only for a writer without deadlines, which nothing can abort.
		_ = http.NewResponseController(m.ResponseWriter).SetWriteDeadline(time.Now())
		m.set(0)
	case !m.isWriting && quiet >= streamIdleTime:
		m.set(0)
	}
}

// add counts more data. It reports false if there is no memory for that.
func (m *meter) add(bytes int) bool {
	m.unsent.Mu.Lock()
	defer m.unsent.Mu.Unlock()
	if m.bytes+bytes > budget.SmallBytes && !m.hasSpace() {
		return false
	}
	m.set(m.bytes + bytes)
	if !m.isWriting {
		m.progressed = time.Now()
	}
	return true
}

// lacks returns how many of the given bytes are not counted yet.
func (m *meter) lacks(bytes int) int {
	m.unsent.Mu.Lock()
	defer m.unsent.Mu.Unlock()
	return bytes - m.bytes
}

// adjust corrects the count, whatever the budget.
func (m *meter) adjust(bytes int) {
	m.unsent.Mu.Lock()
	defer m.unsent.Mu.Unlock()
	m.set(m.bytes + bytes)
}

// reset records that all data has been sent or discarded.
func (m *meter) reset() {
	m.unsent.Mu.Lock()
	defer m.unsent.Mu.Unlock()
	m.set(0)
}

// write sends data in steps, with a function that reports whether it has succeeded.
func (m *meter) write(data []byte, step func([]byte) bool) bool {
	defer func() {
		m.unsent.Mu.Lock()
		defer m.unsent.Mu.Unlock()
		m.isWriting = false
		m.progressed = time.Now()
		m.set(m.bytes - len(data))
	}()
	for part := range slices.Chunk(data, writeStepBytes) {
		m.unsent.Mu.Lock()
		m.set(max(m.bytes, len(data))) // hasSpace may have cleared the count before this write
		m.isWriting = true
		m.progressed = time.Now()
		m.unsent.Mu.Unlock()
		if !step(part) {
			return false
		}
	}
	return true
}

const noMemoryText = "too many large answers wait for their readers; try again later, or raise limits.memory"

func noMemory(isReadOnly bool) error {
	if isReadOnly {
		return problem("overloaded", noMemoryText)
	}
	return problem("unknown-outcome", "the request was run, but %s", noMemoryText)
}

// meteredSender counts an actor's answer as soon as it arrives. Encoding it takes long enough for
// hundreds of others to arrive.
type meteredSender struct {
	calls.Sender
	meter *meter
}

func (s meteredSender) Do(ctx context.Context, c calls.Call) (protocol.Result, error) {
	r, err := s.Sender.Do(ctx, c)
	if err == nil && !s.meter.add(len(r.Body)) {
		return protocol.Result{}, noMemory(c.ReadOnly)
	}
	return r, err
}

// sendBody sends a whole response, or returns an error if there is no memory for it.
func sendBody(b *budget.Budget, w http.ResponseWriter, r *http.Request, status int, media string, body []byte) error {
	m, isMetered := w.(*meter) // then it has counted the answer before it was encoded
	if !isMetered {
		m = newMeter(b, w)
		if !m.add(len(body)) {
			return noMemory(r.Method == http.MethodHead || !modifies(r.Method, r.URL.Path))
		}
	}
	w.Header().Set("Content-Type", media)
	// Over HTTP/1.0, as to nginx, only the length shows that a response was cut off.
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	m.write(body, func(part []byte) bool { // if this fails, an error cannot reach the caller either
		_, err := w.Write(part)
		return err == nil
	})
	return nil
}

// stream is a response of server-sent events. It makes the reads from which they come, in order to
// count their answers.
type stream struct {
	meter
	calls.Sender
	budget *budget.Budget
}

func newStream(b *budget.Budget, s calls.Sender, w http.ResponseWriter) *stream {
	return &stream{meter: *newMeter(b, w), Sender: s, budget: b}
}

func (l *longRequests) newStream(w http.ResponseWriter) *stream {
	return newStream(l.budget, calls.Of(l.node), w)
}

// Do makes a read. If there is no memory for its answer, it discards that and reads again later.
func (s *stream) Do(ctx context.Context, c calls.Call) (protocol.Result, error) {
	if c.Method == protocol.WatchMethod || c.Method == protocol.ListMethod || c.Method == protocol.ReadLogMethod {
		s.reset() // these calls are made between events; other reads prefetch
	}
	r, err := s.read(ctx, c)
	bytes := len(r.Body)
	if err != nil || s.add(bytes) {
		return r, err
	}
	// Reserve first, or all waiting streams would read again at once.
	if !s.addLater(ctx, bytes) {
		return protocol.Result{}, &rpc.Error{Class: rpc.ErrOverloaded, Type: c.Key.Type, Key: c.Key.Name,
			Method: c.Shown, Version: s.Placement().Version, Text: noMemoryText}
	}
	r, err = s.read(ctx, c)
	s.adjust(len(r.Body) - bytes)
	return r, err
}

// addLater repeats an add that has failed. It reports false if ctx ends first.
func (s *stream) addLater(ctx context.Context, bytes int) bool {
	for syncx.Sleep(ctx, rand.N(stallTimeout/2)) {
		if s.add(bytes) {
			return true
		}
	}
	return false
}

// awaitMemoryFor returns once the stream may render a whole state. Do has not counted that, if it has read only the
// pages that have changed. One small write would then make all watchers of a key render it at the same time.
func (s *stream) awaitMemoryFor(ctx context.Context, state map[string][]byte) error {
	size := 0
	for name, data := range state {
		size += len(name) + len(data)
	}
	if size <= budget.SmallBytes {
		return nil
	}
	if bytes := s.lacks(size); bytes > 0 && !s.add(bytes) && !s.addLater(ctx, bytes) {
		return problem("overloaded", noMemoryText)
	}
	return nil
}

func (s *stream) read(ctx context.Context, c calls.Call) (protocol.Result, error) {
	if c.Method == protocol.ListMethod {
		if q, _ := calls.ParseListQuery(&c.Request); q.Limit > 1 {
			var release func()
			ctx, release = scan.WithPermit(ctx, &s.budget.Listings)
			defer release()
		}
	}
	return s.Sender.Do(ctx, c)
}
