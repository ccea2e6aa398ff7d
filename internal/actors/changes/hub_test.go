package changes

import (
	"context"
	"fmt"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
)

func commit(h *Hub, name string, seq uint64, size int) {
	h.Publish(&protocol.Committed{Key: protocol.Key{Type: "t", Name: name}, Stamp: protocol.Stamp{Seq: seq}, HasPages: true,
		Pages: []protocol.Page{{Name: protocol.FirstRequestPage}, {Name: "v", Data: make([]byte, size)}}})
}

// poll does not wait.
func poll(t testing.TB, h *Hub, prefix string, after Cursor) Batch {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	b, err := Parse(h.Poll(ctx, protocol.Key{Type: "t", Name: prefix}, after))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestPollReturnsTheLatestChangeOfEachKey(t *testing.T) {
	h := Hub{Account: newAccount()}
	first := poll(t, &h, "a", Cursor{})
	for i, name := range []string{"a1", "b", "a2", "a1"} {
		commit(&h, name, uint64(i), 1)
	}
	commit(&h, "a3", 4, maxStateBytes)
	b := poll(t, &h, "a", first.Next)
	got := ""
	for _, c := range b.Changes {
		got += fmt.Sprintln(c.Key, c.Stamp.Seq, c.Pages, c.Pages == nil)
	}
	if want := "a2 2 map[v:[0]] false\na1 3 map[v:[0]] false\na3 4 map[] true\n"; got != want || !first.HasGap || b.HasGap {
		t.Errorf("got %+v and then\n%s, want a gap and then\n%s", first, got, want)
	}
	if again := poll(t, &h, "a", b.Next); again.HasGap || len(again.Changes) > 0 || again.Next != b.Next {
		t.Errorf("the next poll returns %+v", again)
	}
}

// Busy prefixes lose their own changes, and not those of a quiet one. All memory is freed when nobody polls.
func TestMemoryIsBounded(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h := Hub{Account: newAccount()}
		quiet, busy := poll(t, &h, "quiet", Cursor{}), poll(t, &h, "0/", Cursor{})
		commit(&h, "quiet", 1, 1)
		for prefix := range 20 {
			poll(t, &h, fmt.Sprint(prefix, "/"), Cursor{})
			for i := range 100 {
				commit(&h, fmt.Sprint(prefix, "/", i), 1, 60_000)
			}
		}
		if b := poll(t, &h, "quiet", quiet.Next); b.HasGap || len(b.Changes) != 1 || !poll(t, &h, "0/", busy.Next).HasGap {
			t.Errorf("the quiet prefix has %+v, want its change, and a gap for the busy one", b)
		}
		for prefix := range maxLogs + 10 {
			poll(t, &h, fmt.Sprint("idle", prefix), Cursor{})
			if h.Account.Used() > h.Account.Limit() || len(h.logs) > maxLogs {
				t.Fatalf("%d logs have %d bytes", len(h.logs), h.Account.Used())
			}
		}
		time.Sleep(MaxAge + time.Second)
		if commit(&h, "quiet", 2, 1); h.Account.Used() != 0 || h.isInUse.Load() {
			t.Errorf("without watchers, %d logs have %d bytes", len(h.logs), h.Account.Used())
		}
	})
}

// While the hub is short of memory, a large change that was not polled yet outlives the old ones.
func TestOldChangesGoFirst(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		h := Hub{Account: newAccount()}
		cursors := map[int]Cursor{}
		for i := range 1000 {
			cursors[i] = poll(t, &h, fmt.Sprint(i, "/"), Cursor{}).Next
		}
		for n := range uint64(5) {
			for i := range 1000 {
				commit(&h, fmt.Sprint(i, "/", n), n+1, 20<<10)
			}
			for i := range 1000 {
				b := poll(t, &h, fmt.Sprint(i, "/"), cursors[i])
				cursors[i] = b.Next
				if b.HasGap || len(b.Changes) != 1 {
					t.Fatalf("round %d: prefix %d has a gap: %t, and %d changes", n, i, b.HasGap, len(b.Changes))
				}
			}
			time.Sleep(time.Second)
		}
	})
}

func FuzzParse(f *testing.F) {
	h := Hub{Account: newAccount()}
	at := poll(f, &h, "", Cursor{}).Next
	commit(&h, "k", 1, 3)
	f.Add(h.Poll(f.Context(), protocol.Key{Type: "t"}, at))
	f.Fuzz(func(t *testing.T, data []byte) {
		if b, err := Parse(data); err == nil && len(b.Changes) > len(data) {
			t.Errorf("%d bytes have %d changes", len(data), len(b.Changes))
		}
	})
}

func newAccount() *budget.Account {
	a := new(budget.Account)
	a.SetLimit(32 << 20)
	return a
}
