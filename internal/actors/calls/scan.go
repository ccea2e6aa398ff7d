package calls

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/changes"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/binenc"
	"chainmail/internal/raw"
)

// A scan is a call about many keys of a type. Its Key.Name is a prefix, which may be empty. No actor runs
// it: the member that gets it asks the other members. It is validated, authorized and intercepted like any
// other call. Each of the others runs its interceptors too.
//
// The body of a listing or an index query is a ListQuery. That of protocol.ChangesMethod is a member
// and a changes.Cursor, and its answer is a changes.Batch.

// FindPrefix begins the method name under which permissions and interceptors see a query of a
// secondary index. The name of the index follows it. Members register that method with the others
// of the type.
const FindPrefix = "find:"

// maxScanBytes is the maximum size of a request that lists or watches many keys. It is enough for
// two indexed values and a position to continue from.
const maxScanBytes = 8 << 10

// IsScan reports whether a method is about many keys of a type: a listing, an index query or a
// poll for changes under a prefix.
func IsScan(method string) bool { return protocol.MethodOf(method).IsScan }

// ListQuery requests one batch of a paginated listing of keys, in the order of their names, of their
// tokens, or of a secondary index.
type ListQuery struct {
	Type, Prefix string
	// Index is the name of a secondary index, or "". With an index, Prefix is ignored, and From and To are
	// the lowest and the highest value. After and the keys of the items are then the names of entries; see
	// protocol.SplitEntry.
	Index, From, To string
	Direction       protocol.Direction // in which an index is read
	After           string
	Limit           int
	// IsByToken ignores Limit. The keys begin after the token of After, or without that at FromToken.
	IsByToken        bool
	FromToken        uint64
	Method, Metadata string // of the call, if the query is from ParseListQuery
}

// MaxListItems is the maximum number of keys that one listing request returns.
const MaxListItems = 1000

func (q *ListQuery) call() Call {
	c := Call{Request: protocol.Request{Key: protocol.Key{Type: q.Type, Name: q.Prefix}, Method: protocol.ListMethod},
		Shown: "list", ReadOnly: true}
	if q.Index != "" {
		c.Key.Name = ""
		c.Method = protocol.FindMethodPrefix + q.Index
		c.Shown = FindPrefix + q.Index
	}
	c.Body = binenc.AppendNumber(binenc.Append(binenc.Append(binenc.Append(nil, q.From), q.To), q.After), uint64(q.Limit))
	c.Body = append(c.Body, byte(q.Direction), 0) // see ParseListQuery
	if q.IsByToken {                              // a member before 0.7.0 refuses the longer body
		c.Shown = "scan"
		c.Body = binenc.AppendNumber(c.Body, q.FromToken)
	}
	return c
}

// ParseListQuery decodes a request to list keys, by prefix or by a secondary index.
func ParseListQuery(r *protocol.Request) (q ListQuery, ok bool) {
	in := binenc.NewReader(r.Body)
	q = ListQuery{Type: r.Key.Type, Prefix: r.Key.Name, From: in.Text(), To: in.Text(), After: in.Text(),
		Method: r.Method, Metadata: r.Metadata}
	q.Limit = int(min(in.Number(), MaxListItems))
	q.Direction = protocol.Direction(in.Byte())
	in.Byte() // with 1, version 0.1.0 asks for only one of the keys that share a unique value; it gets all
	index, isFind := strings.CutPrefix(r.Method, protocol.FindMethodPrefix)
	if isFind {
		q.Index = index
	} else if in.More() {
		q.IsByToken = true
		q.FromToken = in.Number()
	}
	isValidDirection := q.Direction == protocol.Forward || isFind && q.Direction == protocol.Backward
	return q, in.Whole() && isValidDirection && (!isFind || index != "")
}

// MaxPageBytes limits the size of one response of a paginated listing: it ends once its states
// reach this size. With one more state, it still fits into a transport frame.
const MaxPageBytes = 4 << 20

// AppendPage encodes one response of a paginated listing of keys. It omits the owners of the keys.
// It also deletes their internal state pages, such as reminders, from the argument.
func AppendPage(dst []byte, page raw.ListPage) []byte {
	at := len(dst)
	dst = append(dst, 0)
	for _, x := range page.Items {
		// The check precedes the item, so that even a state above the limit is listed.
		if len(dst) > MaxPageBytes {
			page.More = true
			break
		}
		maps.DeleteFunc(x.Pages, func(name string, _ []byte) bool { return !kinds.IsWatchedPage(name) })
		dst = binenc.AppendNumber(binenc.Append(binenc.Append(dst, x.Key), x.Stamp), uint64(len(x.Pages)))
		for name, data := range x.Pages {
			dst = binenc.Append(binenc.Append(dst, name), data)
		}
	}
	switch {
	case page.More && len(page.Items) == 0:
		dst[at] = continuesAtToken
		dst = binenc.AppendNumber(dst, page.NextToken)
	case page.More:
		dst[at] = continuesAfterItems
	}
	return dst
}

// The first byte of a page, if another follows.
const (
	continuesAfterItems = 1
	continuesAtToken    = 2
)

// ListPage fetches one batch of a paginated listing of keys, with their states.
func ListPage(ctx context.Context, s Sender, q ListQuery) (page raw.ListPage, _ error) {
	r, err := s.Do(ctx, q.call())
	if err != nil {
		return page, err
	}
	in := binenc.NewReader(r.Body)
	continues := in.Byte()
	page.More = continues != 0
	if continues == continuesAtToken && q.IsByToken {
		page.NextToken = in.Number()
	}
	for in.More() {
		page.Items = append(page.Items, raw.Item{Key: in.Text(), Stamp: in.Text(), Pages: in.Pages()})
	}
	// Callers continue after the last item. Without one or a later token, they would repeat this query forever.
	if in.Bad() || page.More && len(page.Items) == 0 && page.NextToken <= q.FromToken {
		return raw.ListPage{}, fmt.Errorf("list %s: cannot decode an answer of %d bytes", q.Type, len(r.Body))
	}
	return page, nil
}

// List yields all keys that q selects, with their states. It fetches them in batches that begin
// small, because many callers stop early.
func List(ctx context.Context, s Sender, q ListQuery) iter.Seq2[raw.Item, error] {
	const firstLimit = 100
	return func(yield func(raw.Item, error) bool) {
		q := q
		for q.Limit = firstLimit; ; q.Limit = min(4*q.Limit, MaxListItems) {
			page, err := ListPage(ctx, s, q)
			if err != nil {
				// The page is empty and has no More, so this is the last yield.
				yield(raw.Item{}, err)
			}
			if len(page.Items) == 0 {
				q.After = ""
				q.FromToken = page.NextToken
			}
			for _, x := range page.Items {
				q.After = x.Key
				if !yield(x, nil) {
					return
				}
			}
			if !page.More {
				return
			}
		}
	}
}

func changesCall(prefix protocol.Key, member string, after changes.Cursor) Call {
	body := after.Append(binenc.Append(nil, member))
	return Call{Request: protocol.Request{Key: prefix, Method: protocol.ChangesMethod, Body: body}, Shown: "watch", ReadOnly: true}
}

// ParseChangesQuery decodes a prefix watcher's poll for changes: the member to ask, and the
// position after which to continue.
func ParseChangesQuery(body []byte) (member string, after changes.Cursor, ok bool) {
	in := binenc.NewReader(body)
	member = in.Text()
	after = changes.ReadCursor(&in)
	return member, after, in.Whole()
}
