package kinds

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// The pages of a restore come from outside. They must fit into a message between members.
func TestRestoreBoundsPages(t *testing.T) {
	restore := func(body []byte) (*protocol.Execute, *protocol.Executed) {
		e := &protocol.Execute{MaxStateBytes: protocol.MaxStateBytes, MaxNameBytes: protocol.DefaultName}
		e.Body = body
		r, err := NewRestore(e, 0)
		if err != nil {
			return e, nil
		}
		return e, r.Run()
	}
	tiny := []byte{0, 0}
	for i := 0; i <= protocol.MaxKeyBytes/protocol.PageSize("00000", nil); i++ {
		tiny = binenc.Append(binenc.Append(tiny, fmt.Sprintf("%05x", i)), "")
	}
	if _, x := restore(tiny); x != nil {
		t.Errorf("tiny pages: got %d changes, want an error", len(x.Changes))
	}
	for length, want := range map[int]protocol.Code{1 << 10: protocol.CodeOK, 2 << 10: protocol.CodeRejected} {
		pages := map[string][]byte{protocol.DeadLetterPrefix + strings.Repeat("n", length): nil}
		e, x := restore(AppendRestore(nil, pages, RestoreOptions{Overwrite: true}))
		if got := e.Check(x.Changes).Code; got != want {
			t.Errorf("a message page with a name of %d bytes: got %s, want %s", length, got, want)
		}
	}
}
