package api

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/logs"
	"chainmail/rpc"
)

// maxLogPageBytes ends a page of large entries before its limit.
const maxLogPageBytes = 1 << 20

// LogEntry is an entry of the log of a key.
type LogEntry struct {
	Cursor string    `json:"cursor"` // to continue after or before the entry
	Offset uint64    `json:"offset"`
	Time   time.Time `json:"time"`
	Name
	Value    json.RawMessage `json:"value"`
	Redacted bool            `json:"redacted,omitempty"` // then the key is empty, and the value null
	Error    string          `json:"error,omitempty"`    // why the value cannot be shown, and is null
}

// makeLogEntry converts an entry to JSON. If that fails, the error goes into the result, as explain
// converts it. Otherwise no reader could get past the entry.
func makeLogEntry(log *host.Log, e logs.Entry, explain func(error) *Problem) LogEntry {
	value, err := log.JSON(e)
	out := LogEntry{Cursor: e.Cursor, Offset: e.Offset, Time: e.Time, Name: MakeName(e.Key), Value: value, Redacted: e.Redacted}
	if err != nil {
		out.Error = explain(err).Detail
	}
	return out
}

// LogPage has consecutive entries of a log.
type LogPage struct {
	Entries []LogEntry `json:"entries"`
	Next    string     `json:"next,omitempty"` // ?after= of the next page, or ?before= if backward; "" after the last
}

// logHints replaces the advice that is meant for topics.
var logHints = hints{"compacted": "read the log again without a cursor"}

func logProblem(err error) *Problem { return problemOf(logHints.apply(err)) }

// logRead is a read of the log of one key.
type logRead struct {
	log    *host.Log
	key    string
	cursor string
	last   *uint64 // without a cursor, how many of the latest entries it begins with; nil: all
}

// newLogRead returns the read that r asks for with {key} and ?last=.
func newLogRead(log *host.Log, r *http.Request, cursor string) (logRead, error) {
	q := logRead{log: log, key: r.PathValue("key"), cursor: cursor}
	// An application's route hides the texts of the reader's errors.
	if _, err := logs.ParseCursor(cursor); err != nil {
		return q, problem("rejected", "%s", err)
	}
	if text := r.URL.Query().Get("last"); text != "" {
		last, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return q, problem("bad-request", "last=%.64q is not a number", text)
		}
		q.last = &last
	}
	return q, nil
}

func (q logRead) entries(ctx context.Context, s calls.Sender, d logs.Direction) iter.Seq2[logs.Entry, error] {
	if q.cursor != "" || q.last == nil {
		return q.log.Read(ctx, s, q.key, q.cursor, d)
	}
	return func(yield func(logs.Entry, error) bool) {
		cursor, err := q.log.BeforeLast(ctx, s, q.key, *q.last)
		if err != nil {
			yield(logs.Entry{}, err)
			return
		}
		isFirst := true
		for e, err := range q.log.Read(ctx, s, q.key, cursor, d) {
			// A trim has passed the cursor, which the reader has never had. It wants all that are left.
			if isFirst && errors.Is(err, rpc.ErrCompacted) {
				q.log.Read(ctx, s, q.key, "", d)(yield)
				return
			}
			isFirst = false
			if !yield(e, err) {
				return
			}
		}
	}
}

// errLogUnavailable replaces the error of a context that has ended while a reader waited for the cluster.
func errLogUnavailable() error {
	p := problem("unavailable", "the log has not answered in time")
	p.Hint = "cluster status"
	return p
}

// logReadOf returns the read of the log that the path of r and ?field= name.
func (h *actorHandlers) logReadOf(r *http.Request, cursor string) (logRead, error) {
	key, err := h.keyInPath(r)
	if err != nil {
		return logRead{}, err
	}
	t, name := h.types.custom[key.Type], r.URL.Query().Get("field")
	if t == nil || len(t.Logs()) == 0 {
		return logRead{}, problem("rejected", "type %s has no log on member %s", key.Type, h.node.ID())
	}
	names := mapSlice(t.Logs(), func(l *host.Log) string { return l.Name })
	if name == "" && len(names) == 1 {
		name = names[0]
	}
	if log := t.Log(name); log != nil {
		return newLogRead(log, r, cursor)
	}
	return logRead{}, problem("bad-request", "type %s has the logs %q; choose one with --field or ?field=", key.Type, names)
}

func (h *actorHandlers) readLog(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	cursor, direction := query.Get("after"), logs.Forward
	if query.Has("before") || boolParam(r, "backward", false) { // an empty cursor stands for the latest end
		if cursor != "" || query.Get("last") != "" {
			return problem("bad-request", `"after" and "last" cannot be combined with "before" or "backward"`)
		}
		cursor = query.Get("before")
		direction = logs.Backward
	}
	q, err := h.logReadOf(r, cursor)
	if err != nil {
		return err
	}
	metered := newMeter(h.long.budget, w)
	defer metered.reset()
	return logHints.apply(respond(h.long.budget, metered, r, http.StatusOK, func(ctx context.Context) (LogPage, error) {
		return q.page(ctx, meteredSender{calls.Of(h.node), metered}, direction, limitParam(r))
	}))
}

func (q logRead) page(ctx context.Context, s calls.Sender, d logs.Direction, limit int) (LogPage, error) {
	page, bytes := LogPage{Entries: []LogEntry{}}, 0
	for e, err := range q.entries(ctx, s, d) {
		if errors.Is(err, context.DeadlineExceeded) {
			err = errLogUnavailable()
		}
		if err != nil {
			return LogPage{}, err
		}
		if n := len(page.Entries); n == limit || bytes >= maxLogPageBytes {
			page.Next = page.Entries[n-1].Cursor
			break
		}
		entry := makeLogEntry(q.log, e, problemOf)
		page.Entries = append(page.Entries, entry)
		bytes += len(entry.Key) + len(entry.Value) // JSON may be many times as large as what is stored
	}
	return page, nil
}

// ReadLog yields the entries of a key's log, page by page. It changes query, which has the parameters of the first.
func (c *Client) ReadLog(ctx context.Context, typ, key string, query url.Values) iter.Seq2[LogEntry, error] {
	return func(yield func(LogEntry, error) bool) {
		cursorName := "after"
		if query.Has("before") || query.Get("backward") == "true" {
			cursorName = "before"
		}
		for {
			page, err := readLog.At(typ, key).Query(query).Call(ctx, c, nil)
			if err != nil {
				yield(LogEntry{}, err)
				return
			}
			for _, e := range page.Entries {
				if !yield(e, nil) {
					return
				}
			}
			if page.Next == "" {
				return
			}
			query.Set(cursorName, page.Next)
		}
	}
}
