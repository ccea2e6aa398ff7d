package main

import (
	"fmt"
	"iter"
	"strings"
	"testing"
	"testing/synctest"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/rpc"
)

// The owner of the room crashes again and again, and each post is sent twice. A follower gets each once and in order.
func TestPostsSurviveCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const posts, postsPerCrash = 60, 20
		ctx, cluster := t.Context(), chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{Rooms}})
		client := cluster.Client()
		next, stop := iter.Pull2(Posts.Follow(ctx, client, "lobby", ""))
		defer stop()
		for i := range posts {
			post := Post{"ada", fmt.Sprint(i, strings.Repeat(" bla", 400))} // together, they outgrow the room's key
			say := func() {
				offset, err := Say.Ask(ctx, client, "lobby", post, rpc.WithIdempotencyKey(fmt.Sprint(i)))
				if err != nil || offset != uint64(i) {
					t.Fatalf("got offset %d, %v, want %d", offset, err, i)
				}
			}
			say()
			if i%postsPerCrash == postsPerCrash-1 {
				cluster.Restart(cluster.Owner("room", "lobby"))
				cluster.Settle()
			}
			say()
			if e, err, _ := next(); err != nil || e.Value != post {
				t.Fatalf("got %.10q, %v, want post %d", e.Value.Text, err, i)
			}
		}
		latest, err := history(ctx, client, "lobby", "")
		if err != nil || len(latest) != pageSize {
			t.Fatalf("got %d posts, %v, want a full page", len(latest), err)
		}
		older, err := history(ctx, client, "lobby", latest[pageSize-1].Cursor)
		if err != nil || len(older) != posts-pageSize {
			t.Errorf("got %d older posts, %v, want %d", len(older), err, posts-pageSize)
		}
	})
}
