package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"net/http"
	"net/url"
	"runtime"
	"sync"
	"time"
	"weak"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/rpc"
)

const (
	// resetEvent is the type of the event that tells a follower that its cursor is no longer valid.
	resetEvent = "reset"
	// logSilenceTimeout ends a stream whose key does not answer, so that the follower tries another member.
	// It outlasts two polls, and is shorter than watchIdleTimeout and than the timeouts of proxies.
	logSilenceTimeout = 12 * time.Second
	// logRetryField makes a browser reconnect after a second. Its default is 3 to 5 s.
	logRetryField = "retry: 1000\n"
)

// followerCursor returns the cursor of a stream: the Last-Event-ID header, or else the named query parameter.
// A browser repeats its URL when it reconnects, so the header wins.
func followerCursor(r *http.Request, name string) string {
	return cmp.Or(r.Header.Get(lastEventHeader), r.URL.Query().Get(name))
}

func (h *actorHandlers) followLog(w http.ResponseWriter, r *http.Request) error {
	ctx, done := h.long.untilClosed(r.Context())
	defer done()
	q, err := h.logReadOf(r, followerCursor(r, "after"))
	if err == nil {
		s := h.long.newStream(w)
		err = h.long.sendEvents(s, r, h.logEvents.follow(ctx, s, q, logProblem))
	}
	return keepReconnecting(w, err, logProblem)
}

// LogHandler serves a log on an application's own route, for httpapi.Log.
type LogHandler struct {
	Asker calls.Holder
	Log   *host.Log

	events logEvents
}

func (h *LogHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	if server, ok := ctx.Value(http.ServerContextKey).(*http.Server); ok {
		defer context.AfterFunc(untilShutdown(server), cancel)() // Shutdown would wait for the stream
	}
	q, err := newLogRead(h.Log, r, followerCursor(r, "after"))
	if err = cmp.Or(CheckRouteKey(r), err); err == nil {
		s := newStream(cmp.Or(BudgetOf(h.Asker), servingBudget(r)), calls.Of(h.Asker), w)
		err = s.writeEvents(r, publicProblem, h.events.follow(ctx, s, q, publicProblem))
	}
	if err := keepReconnecting(w, err, publicProblem); err != nil {
		WriteError(w, err)
	}
}

// shutdowns maps a weak pointer to an http.Server to the result of untilShutdown. It is not part of a
// LogHandler, because an application may make one for each request.
var shutdowns sync.Map

// untilShutdown returns a context that ends when a server shuts down. It registers one hook with each
// server, because a hook cannot be removed.
func untilShutdown(server *http.Server) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	key := weak.Make(server)
	stored, isKnown := shutdowns.LoadOrStore(key, ctx)
	if isKnown {
		cancel()
	} else {
		server.RegisterOnShutdown(cancel)
		runtime.AddCleanup(server, shutdowns.Delete, any(key))
	}
	return stored.(context.Context)
}

// keepReconnecting answers with a transient error as the only event of a stream, because an EventSource
// gives up for good after an error status. It returns any other error.
func keepReconnecting(w http.ResponseWriter, err error, explain func(error) *Problem) error {
	if err == nil || !rpc.Class(problemOf(err).Code).Transient() {
		return err
	}
	setEventStreamHeaders(w)
	w.Header().Set("Connection", "close") // so that a load balancer can choose another member
	flush(w, append([]byte(logRetryField), problemEvent("problem", explain(err))...))
	return nil
}

// logEvents makes the events for the followers of logs, and encodes an entry once for all that get it at
// about the same time. It holds the encodings weakly, so they need no budget, and no redacted text stays.
// The zero value is ready, and it is safe for concurrent use.
type logEvents struct {
	mu     sync.Mutex
	recent [1024]weak.Pointer[encodedEntry] // by the hash of the cursor
}

type encodedEntry struct {
	log   *host.Log
	entry logs.Entry
	text  func() []byte
}

var cursorSeed = maphash.MakeSeed()

// follow yields the events of q, until an error or until the key falls silent.
func (l *logEvents) follow(ctx context.Context, s calls.Sender, q logRead, explain func(error) *Problem) iter.Seq2[event, error] {
	return func(yield func(event, error) bool) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		silence := time.AfterFunc(logSilenceTimeout, func() { cancel(errLogUnavailable()) })
		defer silence.Stop()
		for text, err := range l.read(ctx, s, q, explain) {
			silence.Stop() // a slow follower is not the key's fault
			if ctx.Err() != nil {
				p, _ := errors.AsType[*Problem](context.Cause(ctx))
				err = cmp.Or(p, problem("closed", "the server has ended the stream; start it again"))
			}
			if !yield(event{text: text}, err) || err != nil {
				return
			}
			silence.Reset(logSilenceTimeout)
		}
	}
}

// read yields the texts of the events. Each has the cursor at which to resume as its ID. One without an
// entry comes first, or a follower that reconnects before its first entry could skip some.
func (l *logEvents) read(ctx context.Context, s calls.Sender, q logRead, explain func(error) *Problem) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		progress := Watched{}.event().text
		for notice := progress; ; q.cursor = "" {
			for e, err := range q.entries(ctx, s, logs.Live) {
				var text []byte
				switch {
				case errors.Is(err, rpc.ErrCompacted):
					// It waits for the next position. As one event, neither can arrive without the other.
					notice = problemEvent(resetEvent, explain(err))
					continue
				case e.Resume != "":
					text = fmt.Appendf(nil, "%sid: %s\n%s", logRetryField, e.Resume, notice)
					notice = progress
				case err == nil:
					text = l.encode(q.log, e, explain)
				}
				if !yield(text, err) || err != nil {
					return
				}
			}
		}
	}
}

// encode returns the event of an entry, which must not be modified.
func (l *logEvents) encode(log *host.Log, e logs.Entry, explain func(error) *Problem) []byte {
	l.mu.Lock()
	slot := &l.recent[maphash.String(cursorSeed, e.Cursor)%uint64(len(l.recent))]
	known := slot.Value()
	if known == nil || !known.isOf(log, e) {
		known = &encodedEntry{log: log, entry: e, text: sync.OnceValue(func() []byte {
			data, _ := json.Marshal(makeLogEntry(log, e, explain)) // cannot fail: its value is valid JSON
			return fmt.Appendf(nil, "id: %s\ndata: %s\n\n", e.Cursor, data)
		})}
		*slot = weak.Make(known)
	}
	l.mu.Unlock()
	return known.text()
}

// isOf compares all that the event depends on. Other logs may have the same cursor, and a redaction keeps it.
func (x *encodedEntry) isOf(log *host.Log, e logs.Entry) bool {
	isSameType := x.log.Type() == log.Type() && x.log.Elem() == log.Elem()
	return isSameType && x.entry.Cursor == e.Cursor && x.entry.Time.Equal(e.Time) && x.entry.Redacted == e.Redacted &&
		x.entry.Key == e.Key && bytes.Equal(x.entry.Value, e.Value)
}

// FollowLog yields the entries of a key's log, and then each new one. It changes query, which has the
// parameters of the stream. If the member stops or becomes unreachable, it resumes at another one. It
// ends with rpc.ErrCompacted if its cursor is no longer valid.
func (c *Client) FollowLog(ctx context.Context, typ, key string, query url.Values) iter.Seq2[LogEntry, error] {
	events := c.follow(ctx, query.Get("after"), func(cursor string) string {
		query.Set("after", cursor)
		return followLog.At(typ, key).Query(query).Path()
	})
	return decodeEvents[LogEntry](untilReset(events))
}

// untilReset turns the event that tells a reader that its position is no longer valid into an error.
func untilReset(events iter.Seq2[sentEvent, error]) iter.Seq2[sentEvent, error] {
	return func(yield func(sentEvent, error) bool) {
		for e, err := range events {
			if e.kind == resetEvent {
				err = e.problem()
			}
			if !yield(e, err) {
				return
			}
		}
	}
}
