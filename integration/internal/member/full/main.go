// Command full is a member for the test that fills the whole memory budget. After SIGUSR1, it fills the mailboxes
// with its own messages. It holds ballast for the accounts that no caller can keep full. Its own routes are
// for the test of stalled callers.
package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/internal/budget"
	"chainmail/internal/member"
	"chainmail/server"
	"chainmail/server/httpapi"
)

var slow = actor.NewType("slow", actor.Options[struct{}]{})

var hang = actor.Handle(slow, "hang", func(ctx context.Context, _ *struct{}, _ []byte) (actor.None, error) {
	<-ctx.Done()
	return actor.None{}, ctx.Err()
})

var ballast [][]byte

var measure = actor.Handle(slow, "measure", func(_ context.Context, _ *struct{}, m map[string]string) (int, error) {
	return len(m["value"]), nil
})

// silentEvents is an event stream that knows nothing of Chainmail.
func silentEvents(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	http.NewResponseController(w).Flush()
	<-r.Context().Done()
}

func setup(ctx context.Context, n *chainmail.Node, routes *http.ServeMux) error {
	routes.Handle("POST /measure/{key}", httpapi.Method(n, measure))
	routes.HandleFunc("GET /events", silentEvents)
	b := member.Of(n).Budget
	// Only a slow disk keeps Writes full.
	for _, a := range []*budget.Account{&b.Replication, &b.Transfers, &b.Parked, &b.ColdWrites, &b.Writes, &b.Outcomes,
		&b.Changes, &b.ApplicationRequests.Account} {
		ballast = append(ballast, bytes.Repeat([]byte{1}, a.Share())) // zeros would not be resident
	}
	begin := make(chan os.Signal, 1)
	signal.Notify(begin, syscall.SIGUSR1)
	go func() {
		<-begin
		ctx, done := context.WithTimeout(ctx, time.Minute) // the messages wait that long
		defer done()
		body := make([]byte, 100<<10)
		for ctx.Err() == nil && b.Mailboxes.Used() < b.Mailboxes.Limit()*8/10 { // the test's callers need the rest
			key := fmt.Sprint(rand.IntN(30))
			if at, _ := n.Admin().Locate("slow", key); at.Owner == n.ID() {
				hang.Tell(ctx, n, key, body)
			}
		}
	}()
	return nil
}

func main() {
	os.Exit(server.Run(server.Program{Types: []actor.Registered{slow, lock.Type, queue.Type}, Setup: setup}))
}
