package command

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chainmail"
	"chainmail/internal/process"
)

// The application has the last word on the configuration of its members.
func TestRunConfigures(t *testing.T) {
	file := filepath.Join(t.TempDir(), "member.hcl")
	addrs, err := process.Addresses(2)
	if err != nil {
		t.Fatal(err)
	}
	port := func(i int) string { return addrs[i][strings.LastIndex(addrs[i], ":")+1:] }
	text := fmt.Sprintf("data_dir = %q\nports {\n http = %s\n cluster = %s\n}\n", t.TempDir(), port(0), port(1))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	var msgs bytes.Buffer
	configure := func(c *chainmail.Config) error { c.NodeID = "chosen"; return nil }
	c := newCLI("cluster", Program{Configure: configure}, strings.NewReader(""), io.Discard, &msgs)
	if code := c.run(t.Context(), []string{"agent", "--config", file, "--stop-on-stdin-eof"}); code != exitOK ||
		!strings.Contains(msgs.String(), "member is running: member=chosen") {
		t.Errorf("code %d\n%s", code, &msgs)
	}
}

// An application's routes use its Node, and cannot take over those of the API.
func TestSetupAddsRoutes(t *testing.T) {
	addrs, err := process.Addresses(1)
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(addrs[0])
	file := filepath.Join(t.TempDir(), "member.hcl")
	text := fmt.Sprintf("data_dir = %q\nnode_id = \"own\"\nports {\n http = %s\n cluster = 0\n}\n", t.TempDir(), port)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	var running context.Context
	setup := func(ctx context.Context, node *chainmail.Node, mux *http.ServeMux) error {
		running = ctx
		mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "application at ", node.ID()) })
		return nil
	}
	log, code := &lines{more: make(chan struct{})}, make(chan int, 1)
	stdin, stop := io.Pipe()
	defer stop.Close()
	args := []string{"agent", "--config", file, "--stop-on-stdin-eof"}
	go func() {
		code <- newCLI("shop", Program{Setup: setup}, stdin, io.Discard, log).run(t.Context(), args)
	}()
	log.wait(t, "member is running")
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for path, want := range map[string]string{"/orders/7": "application at own", "/livez": "ok", "/v1/nothing": "unknown-path"} {
		resp, err := client.Get("http://127.0.0.1:" + port + path)
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if !strings.Contains(string(got), want) {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
	stop.Close()
	if got := <-code; got != exitOK || running.Err() == nil {
		t.Errorf("got exit code %d and context error %v, want 0 and an ended context", got, running.Err())
	}

	var msgs bytes.Buffer
	failing := Program{Setup: func(context.Context, *chainmail.Node, *http.ServeMux) error { return errors.New("no database") }}
	if got := newCLI("shop", failing, stdin, &msgs, &msgs).run(t.Context(), args); got != exitFailed ||
		!strings.Contains(msgs.String(), "no database") {
		t.Errorf("got exit code %d, want %d and the error of Setup:\n%s", got, exitFailed, &msgs)
	}
}
