package server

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

	raftmetrics "github.com/hashicorp/go-metrics/compat"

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

// Raft reports its metrics to a global sink. If an agent left its sink behind, tests in virtual time
// would start Prometheus summaries in the year 2000. A later member in real time would then hang for
// a minute, while such a summary rotates its buckets up to the present.
func TestAgentRemovesItsMetricsSink(t *testing.T) {
	isInstalled := func() bool { return raftmetrics.Default().ServiceName == "cluster" }
	t.Run("while it runs", func(t *testing.T) {
		if agentOf(t, ""); !isInstalled() {
			t.Error("the agent has installed no sink")
		}
	})
	if isInstalled() {
		t.Error("the sink is still installed after the agent has stopped")
	}
}

// An application's routes use its Node, and share no address with the API.
func TestSetupAddsRoutes(t *testing.T) {
	addrs, err := process.Addresses(2)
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
	args := []string{"agent", "--config", file, "--public-addr", addrs[1], "--stop-on-stdin-eof"}
	go func() {
		code <- newCLI("shop", Program{Setup: setup}, stdin, io.Discard, log).run(t.Context(), args)
	}()
	log.wait(t, "member is running")
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for path, want := range map[string]string{
		addrs[0] + "/livez":     "ok",
		addrs[0] + "/orders/7":  "unknown-path",
		addrs[1] + "/orders/7":  "application at own",
		addrs[1] + "/v1/status": "application at own",
		addrs[1] + "/ui/":       "application at own",
		addrs[1] + "/metrics":   "application at own",
	} {
		resp, err := client.Get("http://" + path)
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

// A member that restarts while it drains may finish leaving before its HTTP server has started.
func TestRemovalDuringSetup(t *testing.T) {
	var onRemoved func(context.Context)
	program := Program{
		Configure: func(c *chainmail.Config) error {
			onRemoved = c.OnRemoved
			return nil
		},
		Setup: func(ctx context.Context, _ *chainmail.Node, _ *http.ServeMux) error {
			onRemoved(ctx)
			return nil
		},
	}
	var log bytes.Buffer
	args := []string{"agent", "--dev", "--http-addr", "127.0.0.1:0", "--public-addr", "127.0.0.1:0", "--stop-on-stdin-eof"}
	if got := newCLI("shop", program, strings.NewReader(""), io.Discard, &log).run(t.Context(), args); got != exitOK {
		t.Errorf("got exit code %d, want 0:\n%s", got, &log)
	}
}

// The command also replaces the built-in one with its name.
func TestOwnCommandGetsItsArguments(t *testing.T) {
	load := Command{Name: "ui", Summary: "Play visitors", Run: func(_ context.Context, args []string) error {
		return fmt.Errorf("got %v", args)
	}}
	for line, want := range map[string]string{"ui -rate 2 --timeout x -5": "got [-rate 2 --timeout x -5]",
		"--help": "Play visitors"} {
		var out bytes.Buffer
		newCLI("shop", Program{Commands: []Command{load}}, nil, &out, &out).run(t.Context(), strings.Fields(line))
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s: got %q, want %q", line, &out, want)
		}
	}
}
