package examples

import (
	"context"
	"fmt"
	"testing"

	"chainmail/actor"
	"chainmail/actor/kv"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// The busiest key is not on the busiest member, and the type with the most keys does not fill the disk.
func TestConsoleFindsTheHotMemberAndTheLargeType(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	docs := actor.NewType("doc", actor.Options[struct{ Text []byte }]{})
	write := actor.Handle(docs, "write", func(_ context.Context, s *struct{ Text []byte }, size int) (actor.None, error) {
		s.Text = make([]byte, size)
		return actor.None{}, nil
	})
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{docs}})
	for i := range 5 {
		if _, err := write.Ask(t.Context(), c, fmt.Sprint(hostile, i), (i+1)*100_000); err != nil {
			t.Fatal(err)
		}
	}
	keys := map[int][]string{}
	for i := 0; len(keys[1]) < 200; i++ {
		owner := c.Owner("kv", fmt.Sprint(i))
		keys[owner] = append(keys[owner], fmt.Sprint(i))
	}
	calls := keys[1]
	for range 10 {
		calls = append(calls, keys[2][0])
	}
	ctx, stop := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() { // rates are those of the last seconds, so the calls go on however long the browser takes
		defer close(stopped)
		for i := 0; ctx.Err() == nil; i++ {
			kv.New(c.Node(0)).Put(ctx, calls[i%len(calls)], nil)
		}
	}()
	defer func() {
		stop()
		<-stopped
	}()

	b := openPage(t, serveConsole(t, c.Node(0)))
	b.login("look")
	b.await(`document.querySelector("#work [data-level=warning]")?.closest("tr").innerText.trim().startsWith("m1")`)
	b.shows("work", "× fair) kv 100 %")
	b.shows("hot", "kv/"+keys[2][0]+" m2")
	b.shows("data", "× fair) doc")
	b.shows("large", "Key Size doc/"+hostile+"4 500KB")
	b.readable("usage")
	b.choose(`nav [href="#/actors"]`)
	b.shows("types", "doc 5 1.5MB")
}
