package calls

import (
	"context"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/changes"
	"chainmail/internal/raw"
)

// FuzzScanRequest parses a client's scan. It must need the permission for what it will read.
func FuzzScanRequest(f *testing.F) {
	for _, c := range []Call{(&ListQuery{After: "k"}).call(), (&ListQuery{Index: "age", From: "a", To: "b", Limit: 5}).call(),
		changesCall(protocol.Key{}, "m", changes.Cursor{})} {
		f.Add(c.Method, c.Body)
	}
	f.Fuzz(func(t *testing.T, method string, body []byte) {
		r := protocol.Request{Key: protocol.Key{Type: "t"}, Method: method, Body: body}
		called, want := Called(&r), "watch"
		ParseChangesQuery(body)
		q, ok := ParseListQuery(&r)
		if q.Index != "" {
			want = FindPrefix + q.Index
		}
		if ok && IsScan(method) && (q.Limit < 0 || q.Limit > MaxListItems || called.Type != q.Type || called.Method != want) {
			t.Errorf("got %+v, authorized as %+v", q, called)
		}
	})
}

// fixedAnswer is a Sender that answers each call with the same body.
type fixedAnswer struct {
	Placements
	body []byte
}

func (a fixedAnswer) Do(context.Context, Call) (protocol.Result, error) {
	return protocol.Result{Body: a.body}, nil
}

func FuzzListPage(f *testing.F) {
	f.Add(AppendPage(nil, raw.ListPage{More: true, Items: []raw.Item{{Key: "k", Pages: map[string][]byte{"N": {1}}}}}))
	f.Fuzz(func(t *testing.T, body []byte) {
		page, _ := ListPage(t.Context(), fixedAnswer{body: body}, ListQuery{})
		if len(page.Items) > len(body) || page.More && page.Items == nil {
			t.Errorf("%d bytes are decoded as %+v", len(body), page)
		}
	})
}
