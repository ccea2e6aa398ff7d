// Chat serves rooms with history to browsers. Each room is an actor with a log.
package main

import (
	"context"
	_ "embed"
	"errors"
	"net/http"
	"os"
	"strings"
	"unicode/utf8"

	"chainmail"
	"chainmail/actor"
	"chainmail/server"
	"chainmail/server/httpapi"
)

const (
	maxAuthorChars = 40
	maxTextChars   = 2000
	pageSize       = 50
)

// Room is the state of a room. Its first post creates it.
type Room struct{ Posts actor.Log[Post] }

// Post is what somebody has said.
type Post struct {
	Author string `json:"author"`
	Text   string `json:"text"`
}

// ErrInvalid is the error for a post that is empty or too long.
var ErrInvalid = errors.New("a post needs an author of up to 40 characters, and a text of up to 2000")

// The actor type, the method that returns the offset of a new post, and the reader of the log.
var (
	Rooms = actor.NewType("room", actor.Options[Room]{Errors: map[uint16]error{1: ErrInvalid}})
	Say   = actor.Handle(Rooms, "say", func(ctx context.Context, r *Room, p Post) (uint64, error) {
		if !fits(p.Author, maxAuthorChars) || !fits(p.Text, maxTextChars) {
			return 0, ErrInvalid
		}
		return r.Posts.Append(ctx, p.Author, p)
	})
	Posts = actor.LogOf(Rooms, func(r *Room) *actor.Log[Post] { return &r.Posts })
)

func fits(text string, maxChars int) bool {
	return strings.TrimSpace(text) != "" && utf8.RuneCountInString(text) <= maxChars
}

//go:embed index.html
var page []byte

func addRoutes(_ context.Context, node *chainmail.Node, mux *http.ServeMux) error {
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { w.Write(page) })
	mux.Handle("POST /rooms/{key}/posts", httpapi.Method(node, Say))
	mux.Handle("GET /rooms/{key}/posts", httpapi.Log(node, Posts))
	mux.Handle("GET /rooms/{key}/history", httpapi.JSON(func(r *http.Request, _ actor.None) ([]actor.LogEntry[Post], error) {
		return history(r.Context(), node, r.PathValue("key"), r.URL.Query().Get("before"))
	}))
	return nil
}

// history returns a page of the posts before a cursor, the latest first.
func history(ctx context.Context, a actor.Asker, room, before string) ([]actor.LogEntry[Post], error) {
	posts := []actor.LogEntry[Post]{}
	for e, err := range Posts.Backward(ctx, a, room, before) {
		if err != nil || len(posts) == pageSize {
			return posts, err
		}
		posts = append(posts, e)
	}
	return posts, nil
}

func main() {
	os.Exit(server.Run(server.Program{Types: []actor.Registered{Rooms}, Setup: addRoutes}))
}
