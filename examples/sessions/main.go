// Command sessions keeps users' sessions. An unused session leaves memory. Later it expires,
// even if its member has died.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/examples/internal/local"
)

const (
	idleAfter   = 1500 * time.Millisecond // then a session leaves memory; its state stays
	warnAfter   = 100 * time.Millisecond  // after the last view
	expireAfter = 4 * time.Second         // after the last view
)

// session is the state of one user. Exported fields are replicated. cached lives as long as the
// activation.
type session struct {
	User   string
	Views  int
	cached int // views since the session came into memory
}

// eventLog passes the events of sessions to run, which prints them. Handlers and hooks get it from
// actor.Dependency.
type eventLog chan string

// maxEvents is the capacity of the eventLog. A handler blocks while it is full.
const maxEvents = 16

var sessions = actor.NewType("session", actor.Options[session]{
	Idle: idleAfter, TTL: expireAfter,
	OnActivate: func(ctx context.Context, s *session) error {
		if s.User == "" {
			s.User = actor.Current(ctx).Key()
		}
		logEvent(ctx, "%s: in memory, %d views so far", s.User, s.Views)
		return nil
	},
	OnDeactivate: func(ctx context.Context, s *session, reason string) {
		if reason == "idle" { // and not, for example, because the key has moved
			logEvent(ctx, "%s: out of memory, idle", s.User)
		}
	},
})

var view = actor.Handle(sessions, "view", func(ctx context.Context, s *session, _ actor.None) (string, error) {
	s.Views++
	s.cached++
	return fmt.Sprintf("view %d, %d since in memory", s.Views, s.cached), actor.After(ctx, "warn", warnAfter, warnUser, actor.None{})
})

// warnUser is the message that the timer sends. The timer ends with the activation.
var warnUser = actor.Query(sessions, "warn", func(ctx context.Context, s *session, _ actor.None) (actor.None, error) {
	logEvent(ctx, "%s: are you still there?", s.User)
	return actor.None{}, nil
})

func logEvent(ctx context.Context, format string, args ...any) {
	actor.Dependency[eventLog](ctx) <- fmt.Sprintf(format, args...)
}

func main() {
	ctx, done := context.WithTimeout(context.Background(), time.Minute)
	defer done()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	events := make(eventLog, maxEvents)
	cfg := chainmail.Config{Types: []actor.Registered{sessions}, Dependencies: []any{events}}
	nodes, err := local.Start(ctx, cfg, "a", "b", "c")
	if err != nil {
		return err
	}
	defer local.Close(nodes)
	visit := func(n *chainmail.Node) error {
		answer, err := view.Ask(ctx, n, "ada", actor.None{})
		if err != nil {
			return err
		}
		events.print(ctx, 1) // it was not in memory
		fmt.Println("ada:", answer)
		return nil
	}

	if err := visit(nodes[0]); err != nil {
		return err
	}
	events.print(ctx, 2) // the warning, and the end of the activation
	if err := visit(nodes[1]); err != nil {
		return err
	}
	events.print(ctx, 1) // the warning again

	at, err := nodes[0].Admin().Locate("session", "ada")
	if err != nil {
		return err
	}
	var left []*chainmail.Node
	for _, n := range nodes {
		if n.ID() == at.Owner {
			fmt.Println("the member that has ada is killed")
			n.Admin().Crash()
		} else {
			left = append(left, n)
		}
	}
	for e, err := range sessions.Watch(ctx, left[0], "ada", "") {
		if err != nil {
			return err
		}
		if e.Deleted {
			fmt.Println("ada: expired")
			break
		}
	}
	return visit(left[0])
}

// print waits for the next n events and prints them.
func (l eventLog) print(ctx context.Context, n int) {
	for range n {
		select {
		case line := <-l:
			fmt.Println(line)
		case <-ctx.Done():
			log.Fatal("nothing happens: ", ctx.Err())
		}
	}
}
