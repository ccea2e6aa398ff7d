package server

import (
	"bytes"
	"context"
	"io"
	"net/http/httptest"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/internal/api"
)

// run runs a command of the program cluster, and returns the exit code.
func run(ctx context.Context, args []string, in io.Reader, out, msgs io.Writer) int {
	return newCLI("cluster", Program{Types: []actor.Registered{lock.Type, queue.Type}}, in, out, msgs).run(ctx, args)
}

// dev starts a cluster of one member. It returns a function that runs a command against it and
// returns the exit code, the output and the messages.
func dev(t *testing.T) func(args ...string) (int, string, string) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev"})
	if err != nil {
		t.Fatal(err)
	}
	s := api.NewServer(n, api.Options{})
	h := httptest.NewServer(s)
	t.Cleanup(func() { s.Close(); h.Close(); n.Close() })
	return func(args ...string) (int, string, string) {
		var out, msgs bytes.Buffer
		code := run(t.Context(), append([]string{"--http-addr", h.URL}, args...), nil, &out, &msgs)
		return code, out.String(), msgs.String()
	}
}
