package agent

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"chainmail"
	"chainmail/internal/descriptors"
	"chainmail/internal/logging"
	"chainmail/internal/test/testenv"
	"chainmail/server/internal/config"
)

// limitOpenFiles lowers the limit of the process until the test ends. The test must not be parallel.
func limitOpenFiles(t *testing.T, limit uint64) {
	var old syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &old); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit, Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Setrlimit(syscall.RLIMIT_NOFILE, &old) })
}

// The store, the clients and the HTTP servers get their shares, and the log names the remedy.
func TestFewDescriptors(t *testing.T) {
	limitOpenFiles(t, descriptors.MinLimit)
	var text testenv.Buffer
	log := hclog.NewInterceptLogger(&hclog.LoggerOptions{Level: hclog.Warn, Output: &text})
	cfg := chainmail.Config{BindAddr: "127.0.0.1:0", DataDir: t.TempDir(), Logger: logging.Slog(log)}
	node, err := chainmail.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	if err := node.Admin().SetLimits(chainmail.Limits{ClientConnections: 1000}); err != nil {
		t.Fatal(err)
	}
	if got := node.Admin().Limits().ClientConnections; got != 21 {
		t.Errorf("got %d connections of clients, want 21", got)
	}
	files, _ := filepath.Glob(filepath.Join(cfg.DataDir, "copies", "OPTIONS-*"))
	if options, err := os.ReadFile(files[0]); !strings.Contains(string(options), "max_open_files=80\n") {
		t.Errorf("got Pebble's options %s and %v, want 80 open files", options, err)
	}
	for publicAddr, want := range map[string]int{"": 42, "127.0.0.1:0": 21} {
		a := &agent{log: log, node: node, cfg: config.Agent{PublicAddr: publicAddr}}
		if got := a.affordableConnections(1000).total; got != want {
			t.Errorf("public_addr = %q: got %d connections for each server, want %d", publicAddr, got, want)
		}
	}
	for _, want := range []string{"fewer clients; " + descriptors.Remedy, "fewer connections; " + descriptors.Remedy} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("got the log %q, want %q in it", &text, want)
		}
	}

	limitOpenFiles(t, descriptors.MinLimit-1)
	if _, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true}); err == nil || !strings.Contains(err.Error(), "LimitNOFILE") {
		t.Errorf("got %v below the lowest limit, want the remedy", err)
	}
}
