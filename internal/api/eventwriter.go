package api

import (
	"net/http"
	"sync"
	"time"
)

const (
	// flushInterval is the least time between two flushes of a stream, and so the longest that an event
	// waits. A flush for each event made the row outside/read/small several times as expensive.
	flushInterval = time.Millisecond
	// heartbeatInterval is how long a stream with a heartbeat is silent, so that the client can tell an
	// idle stream from a dead one.
	heartbeatInterval = 5 * time.Second
)

// eventWriter writes server-sent events. An event after a pause is flushed at once. Those that follow
// closely share a flush, which a timer makes. Only the handler's goroutine calls its methods, and it must
// call close before it returns.
type eventWriter struct {
	// mu is held during writes, because its purpose is to keep the timer and the handler from using w at
	// the same time. The write deadline bounds that.
	mu           sync.Mutex
	w            http.ResponseWriter // nil after close
	timer        *time.Timer         // nil before its first use
	flushed      time.Time
	hasUnflushed bool   // then the write deadline is set, and the timer runs
	heartbeat    []byte // empty in the middle of an event
}

// write writes an event or a part of it. It returns false if the caller has disconnected or is too slow.
func (e *eventWriter) write(text []byte) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.heartbeat = e.heartbeat[:0]
	if time.Since(e.flushed) >= flushInterval {
		return e.flush(text)
	}
	if !e.hasUnflushed {
		e.hasUnflushed = true
		limitWrites(e.w) // the buffer of w may fill up
		e.startTimer(flushInterval)
	}
	_, err := e.w.Write(text)
	return err == nil
}

// setHeartbeat sets what is sent while the stream is idle, until the next write. Call it between events.
func (e *eventWriter) setHeartbeat(text []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.heartbeat = append(e.heartbeat[:0], text...)
	if !e.hasUnflushed {
		e.startTimer(heartbeatInterval)
	}
}

// close ends all use of the response. What is not flushed yet is sent when the handler returns.
func (e *eventWriter) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.timer != nil {
		e.timer.Stop()
	}
	limitWrites(e.w) // net/http still has to write the end of the response
	e.w = nil
}

func (e *eventWriter) flush(text []byte) bool {
	ok := flush(e.w, text)
	e.hasUnflushed = false
	e.flushed = time.Now()
	return ok
}

func (e *eventWriter) startTimer(d time.Duration) {
	if e.timer == nil {
		e.timer = time.AfterFunc(d, e.onTimer)
	} else {
		e.timer.Reset(d)
	}
}

// onTimer ignores a failed write, because net/http then cancels the request.
func (e *eventWriter) onTimer() {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case e.w == nil:
		return
	case e.hasUnflushed:
		e.flush(nil)
	case len(e.heartbeat) > 0 && time.Since(e.flushed) >= heartbeatInterval:
		e.flush(e.heartbeat)
	}
	if len(e.heartbeat) > 0 {
		e.timer.Reset(heartbeatInterval - time.Since(e.flushed))
	}
}
