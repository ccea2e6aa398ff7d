package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strings"

	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/host"
	"chainmail/internal/plural"
)

// stream serves a call to a streaming method as server-sent events, each with one element in JSON.
// The last event has the type "end", or "problem" if the stream ended early. ?timeout= limits the
// whole stream. Without it, each part of the stream has the default timeout of a call.
func (h *actorHandlers) stream(w http.ResponseWriter, r *http.Request, m *host.Method) error {
	if r.URL.Query().Get("ttl") != "" || r.Header.Get(idHeader) != "" {
		return problem("bad-request", "the stream %s takes no ttl and no %s; leave them out", m.Name, idHeader)
	}
	timeout, err := uncappedDurationParam(r, "timeout", 0)
	if err != nil {
		return err
	}
	encoded, err := readMessage(r, m)
	if err != nil {
		return err
	}
	ctx, sender := r.Context(), calls.External(h.node)
	if timeout > 0 {
		var done context.CancelFunc
		ctx, done = context.WithTimeout(ctx, timeout)
		defer done()
		sender = chunkTimeoutSender{sender}
	}
	return h.long.sendEvents(w, r, func(yield func(string, error) bool) {
		for b, err := range m.Receive(ctx, sender, r.PathValue("key"), encoded) {
			if err == nil {
				b, err = m.ToJSON(b)
			}
			if !yield(fmt.Sprintf("data: %s\n\n", b), err) {
				return
			}
		}
	})
}

// chunkTimeoutSender limits the call for each chunk of a stream to MaxWait. The whole stream may
// take longer.
type chunkTimeoutSender struct{ calls.Sender }

func (b chunkTimeoutSender) Do(ctx context.Context, c calls.Call) (core.Result, error) {
	ctx, done := context.WithTimeout(ctx, MaxWait)
	defer done()
	return b.Sender.Do(ctx, c)
}

// sendEvents writes events to w as a stream of server-sent events. An error before the first event is
// returned, and becomes an ordinary error response. A later error is sent as a final event of type
// "problem".
func (l *longRequests) sendEvents(w http.ResponseWriter, r *http.Request, events iter.Seq2[string, error]) error {
	exit, err := l.enterKeyWait(r)
	if err != nil {
		return err
	}
	defer exit()
	defer limitWrites(w)
	began := false
	send := func(text string) bool {
		if !began {
			setEventStreamHeaders(w)
			began = true
		}
		defer l.limitStall(w, r)()
		return flush(w, text)
	}
	sendProblem := func(err error) {
		text, _ := json.Marshal(l.rename.problem(err)) // a problem can always be encoded
		send(fmt.Sprintf("event: problem\ndata: %s\n\n", text))
	}
	for text, err := range events {
		if err != nil && !began {
			return err
		}
		if err != nil {
			sendProblem(err)
			return nil
		}
		// A HEAD request must end here, or it would block the caller's next request on this
		// connection.
		if !send(text) || r.Method == http.MethodHead {
			return nil
		}
		select {
		case <-l.closed:
			sendProblem(l.stopping())
			return nil
		default:
		}
	}
	send("event: end\ndata:\n\n")
	return nil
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
	return problemIn("the member", "an event", []byte(e.data), false)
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

// Lines prints an actor's answer instead of decoding it: as one line of JSON, or one line per
// element of a stream. Pass it to [Client.Ask] as the destination of the answer.
type Lines struct{ To io.Writer }

// UnmarshalJSON copies a JSON value to l.To as one line, instead of decoding it.
func (l *Lines) UnmarshalJSON(b []byte) error {
	_, err := fmt.Fprintf(l.To, "%s\n", b)
	return err
}

// errStreamBroken marks a stream that failed after it had started. The request must not be retried,
// because that would write elements twice.
var errStreamBroken = errors.New("the stream ended early")

// stream reads an actor's streamed answer from the server-sent events in body, and prints each
// element as one line of JSON when it arrives.
func (l *Lines) stream(body io.Reader) error {
	for in, n := bufio.NewReader(body), 0; ; n++ {
		e, err := readEvent(in)
		switch {
		case err != nil:
			err = problem("unavailable", "%v", err)
		case e.kind == "end":
			return nil
		case e.kind == "problem":
			err = e.problem()
		default:
			err = l.UnmarshalJSON([]byte(e.data))
		}
		if err != nil {
			return fmt.Errorf("%w, after %s: %w", errStreamBroken, plural.Of(n, "element", "elements"), err)
		}
	}
}
