package server

import (
	"context"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/api"
	"chainmail/internal/member"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type ledger struct{ Sum int }

var (
	ledgers = actor.NewType("ledger", actor.Options[ledger]{})
	book    = actor.Handle(ledgers, "book", func(_ context.Context, l *ledger, n int) (int, error) { l.Sum += n; return l.Sum, nil })
	total   = actor.Query(ledgers, "total", func(_ context.Context, l *ledger, _ actor.None) (int, error) { return l.Sum, nil })
)

// entry is a message to a ledger in a history: a booking, or a look at the sum.
type entry struct {
	key string
	add int // 0: look
}

// served returns the addresses of the HTTP APIs of a cluster's members, for --http-addr.
func served(t *testing.T, c *chainmailtest.Cluster) string {
	var addrs []string
	for i := range c.Len() {
		s := api.NewServer(c.Node(i), api.Options{})
		h := httptest.NewServer(s)
		t.Cleanup(func() { s.Close(); h.Close() })
		addrs = append(addrs, h.URL)
	}
	return strings.Join(addrs, ",")
}

// Snapshots that are saved under load, while a member dies, are restored into clusters of other
// sizes. The sums there are among those that the keys had, in an order that explains all answers. A
// booking that took effect before the snapshot is known there, and not run again.
func TestBackupUnderLoad(t *testing.T) {
	testenv.SkipIfShort(t)
	types := []actor.Registered{ledgers}
	from := chainmailtest.New(t, chainmailtest.Options{Types: types, Durable: true})
	history := chainmailtest.NewHistory(t, chainmailtest.Model[int, entry, int]{
		Step:  func(sum int, e entry) (int, int) { return sum + e.add, sum + e.add },
		Reads: func(e entry) bool { return e.add == 0 },
		Key:   func(e entry) string { return e.key },
	})
	const keys, idle = 12, 300
	patient, done := context.WithTimeout(t.Context(), 10*time.Minute)
	defer done()
	for i := range idle {
		if n, err := book.Ask(patient, from, fmt.Sprint("idle", i), 7, rpc.WithIdempotencyKey("id")); n != 7 || err != nil {
			t.Fatal(n, err)
		}
	}
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for w := range 3 {
		wg.Go(func() {
			for i := w; load.Err() == nil; i++ {
				e := entry{fmt.Sprint("busy", i%keys), 1 + w}
				history.Do(w, e, func() (int, error) { return book.Ask(t.Context(), from, e.key, e.add) })
				time.Sleep(time.Millisecond) // the search for an order takes longer with more messages
			}
		})
	}
	addrs, dir := served(t, from), t.TempDir()
	to := map[int]*chainmailtest.Cluster{1: nil, 5: nil}
	for n := range to {
		to[n] = chainmailtest.New(t, chainmailtest.Options{Types: types, Members: n})
	}
	command := func(code int, want string, args ...string) {
		t.Helper()
		if got, out := ask(t, args...); got != code || !strings.Contains(out, want) {
			t.Errorf("%q: code %d, want %d with %q\n%s", args, got, code, want, out)
		}
	}
	full, more := filepath.Join(dir, "full.snap"), filepath.Join(dir, "more.snap")
	// A look at a sum in a snapshot happens while the snapshot is saved.
	save := func(client int, file string, members int, args ...string) {
		t.Helper()
		var all, began sync.WaitGroup
		began.Add(keys)
		saved := make(chan struct{})
		for i := range keys {
			all.Go(func() {
				e := entry{key: fmt.Sprint("busy", i)}
				history.Do(client+i, e, func() (int, error) {
					began.Done()
					<-saved
					return total.Ask(t.Context(), to[members], e.key, actor.None{})
				})
			})
		}
		began.Wait()
		command(exitOK, "", append([]string{"snapshot", "save", file, "--http-addr", addrs}, args...)...)
		command(exitOK, "keys restored", "snapshot", "restore", file, "--http-addr", served(t, to[members]))
		close(saved)
		all.Wait()
	}
	save(10, full, 1)
	from.Kill(2)
	save(30, more, 5, "--since", full)
	stop()
	wg.Wait()
	history.Check()
	for n, c := range to {
		for i := range idle {
			if sum, err := book.Ask(patient, c, fmt.Sprint("idle", i), 7, rpc.WithIdempotencyKey("id")); sum != 7 || err != nil {
				t.Errorf("with %d members, a repeated booking returns %d, %v; want 7", n, sum, err)
			}
		}
	}
	if _, err := book.Ask(t.Context(), to[5], "busy0", 1); err != nil { // the load may not have changed it since the first snapshot
		t.Fatal(err)
	}
	if _, err := member.Of(to[1].Any()).BeginSnapshot(t.Context()); err != nil {
		t.Fatal(err)
	}
	command(exitOK, "snapshots ended: 1", "snapshot", "abort", "--http-addr", served(t, to[1]))
	command(exitOK, "snapshots ended: 0", "snapshot", "abort", "--http-addr", served(t, to[1]))
	command(exitOK, "", "messages", "pause", "--http-addr", served(t, to[1]))
	for range 2 { // a restore does not end the pause of an operator
		command(exitOK, "paused before", "snapshot", "restore", full, "ledger", "--http-addr", served(t, to[1]))
	}
	command(exitConflict, "--overwrite", "snapshot", "restore", full, "ledger", "busy0", "--http-addr", served(t, to[5]))
	command(exitOK, "restored as abandoned: ledger", "snapshot", "restore", full,
		"--http-addr", served(t, chainmailtest.New(t, chainmailtest.Options{Members: 1})))
}
