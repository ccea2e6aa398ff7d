package api

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"net/url"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/scan"
	"chainmail/rpc"
)

// RowPage is one page of an export.
type RowPage struct {
	Rows []Row  `json:"rows"`
	Next string `json:"next,omitempty"` // the value of ?after= for the next page; "" after the last
}

// exportCursor is the position after a row.
type exportCursor struct {
	Key  []byte
	Logs []host.LogRange // the entries of Key that are still to come
}

const (
	// A page takes no further key once it has calls.MaxPageBytes. The entries of one key may add maxEntryBytes. So
	// a log begins in the same page as its state, before the actor can trim it.
	maxEntryBytes = calls.MaxPageBytes / 2
	// rowOverheadBytes estimates the bytes of a row beside its key and its values.
	rowOverheadBytes = 128
)

// exporter collects one page of an export.
type exporter struct {
	*actorHandlers
	typ   string
	t     *host.Type // nil for a built-in type
	rows  []Row
	bytes int
	at    exportCursor
}

// exportRows serves a page of an export. Like a listing, it skips no key.
func (h *actorHandlers) exportRows(ctx context.Context, r *http.Request, _ NoBody) (RowPage, error) {
	t, err := h.portableType(r)
	if err != nil {
		return RowPage{}, err
	}
	x := &exporter{actorHandlers: h, typ: r.PathValue("type"), t: t, rows: []Row{}}
	cursor, err := cursorParam(r)
	if err != nil || cursor != "" && (json.Unmarshal([]byte(cursor), &x.at) != nil || t == nil && x.at.Logs != nil) {
		return RowPage{}, problem("bad-request", "after is not a cursor; pass the field next of the previous page")
	}
	ctx, release := scan.WithPermit(ctx, &h.long.budget.Listings)
	defer release()
	hasMore := true
	if len(x.at.Logs) > 0 {
		err = x.continueKey(ctx)
	} else {
		hasMore, err = x.addKeys(ctx, r.URL.Query().Get("prefix"))
	}
	if err != nil {
		return RowPage{}, listHints.apply(err)
	}
	page := RowPage{Rows: x.rows}
	if hasMore {
		next, _ := json.Marshal(x.at) // cannot fail
		page.Next = encodeCursor(string(next))
	}
	return page, nil
}

// addKeys adds the keys after the cursor, and reports whether more rows may follow.
func (x *exporter) addKeys(ctx context.Context, prefix string) (hasMore bool, _ error) {
	list, err := member.Of(x.node).List(ctx,
		raw.ListQuery{Type: x.typ, Prefix: prefix, After: string(x.at.Key), Limit: calls.MaxListItems})
	if err != nil {
		return false, err
	}
	for _, it := range list.Items {
		if x.bytes >= calls.MaxPageBytes || len(x.at.Logs) > 0 {
			return true, nil
		}
		if err := x.addState(it); err != nil {
			return false, x.undecodable(it.Key, err)
		}
		if err := x.addEntries(ctx, it); err != nil {
			return false, err
		}
	}
	return list.More || len(x.at.Logs) > 0, nil
}

func (x *exporter) addState(it raw.Item) (err error) {
	row := newRow(it.Key)
	x.at = exportCursor{Key: []byte(it.Key)}
	if x.t == nil {
		row.Portable, err = x.types.exportBuiltin(x.typ, it.Pages)
	} else {
		row.Portable, x.at.Logs, err = x.t.Export(it.Pages)
	}
	x.rows = append(x.rows, row)
	x.bytes += rowOverheadBytes + len(it.Key) + len(row.State)
	for _, pages := range row.Raw {
		x.bytes += len(pages)
	}
	return err
}

// undecodable returns the error for a key that this program cannot convert. An export without it would seem complete.
func (x *exporter) undecodable(key string, err error) error {
	p := problem("handler-failed", "cannot export the key %q of type %s: %v", key, x.typ, err)
	p.Title = "Key cannot be decoded"
	p.Hint = "end a rollout of the type, restore or delete the key, or export the others with a prefix"
	return p
}

// continueKey adds further entries of the key in the cursor.
func (x *exporter) continueKey(ctx context.Context) error {
	key := string(x.at.Key)
	list, err := member.Of(x.node).List(ctx, raw.ListQuery{Type: x.typ, Prefix: key, Limit: 1})
	if err != nil {
		return err
	}
	if len(list.Items) == 0 || list.Items[0].Key != key {
		return x.overtaken(key)
	}
	return x.addEntries(ctx, list.Items[0])
}

func (x *exporter) overtaken(key string) error {
	p := problem("compacted", "a log of the key %q of type %s was trimmed or deleted during its export", key, x.typ)
	p.Hint = "export again"
	return p
}

// addEntries adds the entries that the cursor selects, up to maxEntryBytes, and advances it.
func (x *exporter) addEntries(ctx context.Context, it raw.Item) error {
	for end := x.bytes + maxEntryBytes; len(x.at.Logs) > 0; x.at.Logs = x.at.Logs[1:] {
		left := &x.at.Logs[0]
		log, err := x.t.PortableLog(left.Log)
		if err != nil {
			return problem("bad-request", "%v", err)
		}
		for e, err := range log.ReadRange(ctx, calls.Of(x.node), it.Key, it.Pages, *left) {
			if err != nil || x.bytes >= end {
				return x.explainRead(it.Key, err)
			}
			row := newRow(it.Key)
			row.Log = left.Log
			row.Entry = &RowEntry{Name: MakeName(e.Key)}
			row.Entry.PortableEntry, err = log.Export(e)
			if err != nil {
				return x.undecodable(it.Key, err)
			}
			x.rows = append(x.rows, row)
			x.bytes += rowOverheadBytes + len(it.Key) + len(e.Key) + len(row.Entry.Value) + len(row.Entry.Stored)
			left.From = e.Offset + 1
		}
	}
	return nil
}

// explainRead converts the error of reading a log, which may be nil.
func (x *exporter) explainRead(key string, err error) error {
	own, isOfKey := errors.AsType[*protocol.AppError](err)
	switch {
	case isOfKey && own.Code == protocol.AppCompacted:
		return x.overtaken(key)
	case isOfKey:
		return x.undecodable(key, err)
	case errors.Is(err, rpc.ErrFailed): // the segment may have been dropped since the listing, which a retry repeats
		return problem("unavailable", "%v", err)
	}
	return err
}

// Export yields the rows of all keys of a type that begin with prefix, in key order. An error ends the iteration.
func (c *Client) Export(ctx context.Context, typ, prefix string) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		for after := ""; ; {
			var page RowPage
			to := exportRows.At(typ).Query(url.Values{"prefix": {prefix}, "after": {after}})
			err := c.withGrowingTimeout(ctx, firstPageTimeout, pageTimeout, func(ctx context.Context) (err error) {
				page, err = to.Call(ctx, c, nil)
				return err
			})
			if err != nil {
				yield(Row{}, err)
				return
			}
			for _, row := range page.Rows {
				if !yield(row, nil) {
					return
				}
			}
			after = page.Next
			if after == "" {
				return
			}
		}
	}
}
