package shop

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"

	"chainmail"
	"chainmail/server"
	"chainmail/server/httpapi"
)

// newAPI returns the HTTP API of a member, with all rights.
func newAPI(node *chainmail.Node) *httpapi.Handler {
	return httpapi.New(node, httpapi.Options{Allow: func(*http.Request) httpapi.Right { return httpapi.Operate }})
}

// SetTransferRate limits the transfers of a cluster. The rate 0 means no limit. Unlike Command, it
// opens no socket, so it also works in virtual time.
func SetTransferRate(ctx context.Context, node *chainmail.Node, bytesPerSecond int) error {
	api := newAPI(node)
	defer api.Close()
	body := strings.NewReader(fmt.Sprintf(`{"rate": %d}`, bytesPerSecond))
	request := httptest.NewRequestWithContext(ctx, http.MethodPut, "http://localhost/v1/limits?timeout=1m", body)
	answer := httptest.NewRecorder()
	api.ServeHTTP(answer, request)
	if answer.Code >= http.StatusMultipleChoices {
		return fmt.Errorf("set the transfer rate: %s", answer.Body)
	}
	return nil
}

// argsMu guards os.Args, from which server.Run takes its command.
var argsMu sync.Mutex

// Command runs a command of the application's binary against a member. It prints to the standard
// output and the standard error of this process.
func Command(node *chainmail.Node, args ...string) error {
	api := newAPI(node)
	web := httptest.NewServer(api)
	defer web.Close()
	defer api.Close()

	argsMu.Lock()
	defer argsMu.Unlock()
	defer func(own []string) { os.Args = own }(os.Args)
	os.Args = append([]string{"shop", "--http-addr", web.Listener.Addr().String(), "--timeout", "1m"}, args...)
	if code := server.Run(server.Program{Types: Types()}); code != 0 {
		return fmt.Errorf("the command %q has ended with exit code %d", args, code)
	}
	return nil
}
