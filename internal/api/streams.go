package api

import (
	"bufio"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"strings"
)

// event is a server-sent event that a member sends. Its slices are valid until the next one.
type event struct {
	text      []byte
	heartbeat []byte // is sent while no other event follows; may be empty
}

// sendEvents is writeEvents for a route of the API. It counts the stream against the limit of its caller,
// and ends it when the server closes.
func (l *longRequests) sendEvents(s *stream, r *http.Request, events iter.Seq2[event, error]) error {
	exit, err := l.enterKeyWait(r)
	if err != nil {
		return err
	}
	defer exit()
	return s.writeEvents(r, problemOf, func(yield func(event, error) bool) {
		for e, err := range events {
			if !yield(e, err) {
				return
			}
			select {
			case <-l.closed:
				yield(event{}, l.stopping())
				return
			default:
			}
		}
	})
}

// canFlush reports whether http.ResponseController finds a way to flush w. Trying would send the status.
func canFlush(w http.ResponseWriter) bool {
	switch w := w.(type) {
	case http.Flusher, interface{ FlushError() error }:
		return true
	case interface{ Unwrap() http.ResponseWriter }:
		return canFlush(w.Unwrap())
	}
	return false
}

// writeEvents writes the events, and ends the stream. An error before the first event is returned,
// and becomes an ordinary error response. A later error is converted by explain, and sent as a final
// event of type "problem".
func (s *stream) writeEvents(r *http.Request, explain func(error) *Problem, events iter.Seq2[event, error]) error {
	defer s.reset()
	w := s.ResponseWriter
	if !canFlush(w) { // the stream would end after its first event, and a browser would reconnect without an error
		return problem("internal",
			"the response cannot be flushed; give the ResponseWriter of each middleware an Unwrap method")
	}
	out := &eventWriter{w: w}
	defer out.close()
	began := false
	send := func(text []byte) bool {
		if !began {
			setEventStreamHeaders(w)
			began = true
		}
		return s.write(text, out.write)
	}
	for e, err := range events {
		if err != nil && !began {
			return err
		}
		if err != nil {
			send(problemEvent("problem", explain(err)))
			return nil
		}
		// A HEAD request must end here, or it would block the caller's next request on this
		// connection.
		if !send(e.text) || r.Method == http.MethodHead {
			return nil
		}
		if len(e.heartbeat) > 0 {
			out.setHeartbeat(e.heartbeat)
		}
	}
	// Without this event, the client would assume a lost connection, and resume the stream.
	send([]byte("event: end\ndata:\n\n"))
	return nil
}

// problemEvent returns an event of the given type whose data is p.
func problemEvent(kind string, p *Problem) []byte {
	text, _ := json.Marshal(p) // a problem can always be encoded
	return fmt.Appendf(nil, "event: %s\ndata: %s\n\n", kind, text)
}

func (l *longRequests) stopping() error {
	return problem("closed", "member %s is stopping; start the stream again at another one", l.node.ID())
}

// sentEvent is a server-sent event that the client has read from a stream.
type sentEvent struct {
	id, kind, data string
	isFirst        bool // of its connection
}

func (e sentEvent) problem() *Problem {
	if p := decodeProblem([]byte(e.data)); p != nil {
		return p
	}
	return problem("internal", "the stream has ended with %.200q", e.data)
}

// readEvent parses the next server-sent event of a stream. It skips comments.
func readEvent(in *bufio.Reader) (e sentEvent, err error) {
	fields, begun := map[string]*string{"id": &e.id, "event": &e.kind, "data": &e.data}, false
	for {
		line, err := in.ReadString('\n')
		if err != nil || line == "\n" && begun {
			return e, err
		}
		if name, value, _ := strings.Cut(line, ":"); fields[name] != nil {
			*fields[name], begun = strings.TrimSpace(value), true
		}
	}
}
