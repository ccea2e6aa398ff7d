package transfer

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/raw"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// Query asks for a page of an export.
type Query struct {
	Prefix string // of the keys
	After  string // RowPage.Next of the previous page; "" for the first
	// IsByToken asks for the order of tokens, in which a page may have no rows; see actor.Type.Scan.
	IsByToken bool
}

// FirstQuery returns the Query for the first page of an export that begins after all rows of a key, which may be "".
func FirstQuery(prefix, afterKey string, isByToken bool) Query {
	return Query{Prefix: prefix, After: exportCursor{Key: []byte(afterKey), IsByToken: isByToken}.encode(), IsByToken: isByToken}
}

// RowPage is one page of an export.
type RowPage struct {
	Rows []Row  `json:"rows"`
	Next string `json:"next,omitempty"` // the value of ?after= for the next page; "" after the last
}

// exportCursor is the position after a row.
type exportCursor struct {
	Key  []byte
	Logs []host.LogRange // the entries of Key that are still to come

	IsByToken bool   `json:",omitempty"`
	Token     uint64 `json:",omitempty,string"` // where it continues without a Key
}

func (c exportCursor) encode() string {
	text, _ := json.Marshal(c) // cannot fail
	return base64.RawURLEncoding.EncodeToString(text)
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
	Type
	rows    []Row
	bytes   int
	at      exportCursor
	cluster int // the cluster version
}

// Export returns a page of an export. Like a listing, it skips no key.
func (t Type) Export(ctx context.Context, q Query) (RowPage, error) {
	x := &exporter{Type: t, rows: []Row{}, cluster: t.self.Coordinator.Placement().Cluster()}
	cursor, err := base64.RawURLEncoding.DecodeString(cmp.Or(q.After, FirstQuery("", "", q.IsByToken).After))
	if err == nil {
		err = json.Unmarshal(cursor, &x.at)
	}
	if err != nil || t.custom == nil && x.at.Logs != nil || x.at.IsByToken != q.IsByToken {
		return RowPage{}, errorf(ErrInvalid, `invalid "after" cursor; pass the "next" value of the previous page, with the same "order"`)
	}
	hasMore := true
	if len(x.at.Logs) > 0 {
		err = x.continueKey(ctx)
	} else {
		hasMore, err = x.addKeys(ctx, q.Prefix)
	}
	if err != nil {
		return RowPage{}, err
	}
	page := RowPage{Rows: x.rows}
	if hasMore {
		page.Next = x.at.encode()
	}
	return page, nil
}

// addKeys adds the keys after the cursor, and reports whether more rows may follow.
func (x *exporter) addKeys(ctx context.Context, prefix string) (hasMore bool, _ error) {
	list, err := x.self.Scan(ctx, calls.ListQuery{Type: x.name, Prefix: prefix, After: string(x.at.Key), Limit: calls.MaxListItems,
		IsByToken: x.at.IsByToken, FromToken: x.at.Token})
	if err != nil {
		return false, err
	}
	x.at = exportCursor{IsByToken: x.at.IsByToken, Token: list.NextToken} // unless there are items
	x.rows = slices.Grow(x.rows, len(list.Items))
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
	x.at = exportCursor{Key: []byte(it.Key), IsByToken: x.at.IsByToken}
	if x.custom == nil {
		row.Portable, err = exportBuiltin(x.name, it.Pages)
	} else {
		row.Portable, x.at.Logs, err = x.custom.Export(it.Pages)
	}
	if x.cluster < upgrade.ExportChecksums {
		row.Checksums = nil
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
	return errorf(ErrUndecodable, "cannot export the key %q of type %s: %v", key, x.name, err)
}

// continueKey adds further entries of the key in the cursor.
func (x *exporter) continueKey(ctx context.Context) error {
	key := string(x.at.Key)
	list, err := x.self.List(ctx, raw.ListQuery{Type: x.name, Prefix: key, Limit: 1})
	if err != nil {
		return err
	}
	if len(list.Items) == 0 || list.Items[0].Key != key {
		return x.overtaken(key)
	}
	return x.addEntries(ctx, list.Items[0])
}

func (x *exporter) overtaken(key string) error {
	return errorf(ErrOvertaken, "a log of the key %q of type %s was trimmed or deleted during its export", key, x.name)
}

// addEntries adds the entries that the cursor selects, up to maxEntryBytes, and advances it.
func (x *exporter) addEntries(ctx context.Context, it raw.Item) error {
	for end := x.bytes + maxEntryBytes; len(x.at.Logs) > 0; x.at.Logs = x.at.Logs[1:] {
		left := &x.at.Logs[0]
		log, err := x.custom.PortableLog(left.Log)
		if err != nil {
			return errorf(ErrInvalid, "%v", err)
		}
		for e, err := range log.ReadRange(ctx, x.self, it.Key, it.Pages, *left) {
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
			if x.cluster < upgrade.ExportChecksums {
				row.Entry.Checksum = 0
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
		return errorf(rpc.ErrUnavailable, "%v", err)
	}
	return err
}
