// Command member is the production binary with actor types of its own, for the tests of whole
// processes.
package main

import (
	"context"
	"net/http"
	"os"

	"chainmail"
	"chainmail/actor"
	_ "chainmail/engine/store/postgres" // store.backend can be postgres
	"chainmail/integration/internal/member/types"
	"chainmail/server"
)

func main() {
	all := types.All()
	if os.Getenv("WITH_PINNED") != "" { // not by default, because a snapshot then needs all members
		pinned := actor.NewType("pinned", actor.Options[struct{}]{Pinned: true})
		actor.Handle(pinned, "touch", func(context.Context, *struct{}, actor.None) (actor.None, error) { return actor.None{}, nil })
		all = append(all, pinned)
	}
	os.Exit(server.Run(server.Program{Types: all, Setup: func(_ context.Context, _ *chainmail.Node, mux *http.ServeMux) error {
		mux.HandleFunc("GET /hello", func(http.ResponseWriter, *http.Request) {})
		return nil
	}}))
}
