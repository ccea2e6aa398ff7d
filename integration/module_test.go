package integration

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chainmail/internal/test/testenv"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

// published is the module under the path that a user might give it. Each run has its own version,
// because the module cache treats versions as immutable.
var published = module.Version{Path: "example.com/you/chainmail", Version: fmt.Sprint("v0.1.", time.Now().UnixNano())}

// neighbours are modules that many services use beside this one.
var neighbours = []string{"go.opentelemetry.io/otel/sdk@v1.44.0", "google.golang.org/grpc@v1.82.0"}

// A copy of this module gets a path of its own and is published. A program in a module of its own
// fetches it next to other modules, and runs.
func TestGoGet(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	work := t.TempDir()
	source, proxy, app := filepath.Join(work, "source"), filepath.Join(work, "proxy"), filepath.Join(work, "app")
	for _, dir := range []string{source, app} {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	sh := func(dir, line string, env ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "set -e; "+line)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
		return string(out)
	}
	sh("..", "tar -cf - --exclude=./.git --exclude=./bin . | tar -xf - -C "+source)
	sh(source, "make module MODULE="+published.Path)
	if out := sh(source, "gofmt -l . && cd bench && go list -deps ./..."); strings.Contains(out, ".go\n") ||
		strings.Contains(out, "\nchainmail") {
		t.Errorf("after make module:\n%s", out)
	}
	publish(t, source, proxy)

	program := code(t, filepath.Join(source, "README.md"), "An actor", "go")
	beside := "package main\n\nimport (\n"
	for _, n := range neighbours {
		path, _, _ := strings.Cut(n, "@")
		beside += "\t_ \"" + path + "\"\n"
	}
	for name, text := range map[string]string{"main.go": program, "beside.go": beside + ")\n"} {
		if err := os.WriteFile(filepath.Join(app, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cache := strings.TrimSpace(sh(app, "go env GOMODCACHE"))
	t.Cleanup(func() {
		os.RemoveAll(filepath.Join(cache, published.String()))
		files, _ := filepath.Glob(filepath.Join(cache, "cache/download", published.Path, "@v", published.Version+".*"))
		for _, f := range files {
			os.Remove(f)
		}
	})
	// If the cache has a parent of a neighbour's path but not the neighbour, go get settles for that
	// parent at the first proxy, and never asks the second.
	sh(app, "go mod download "+strings.Join(neighbours, " "))
	out := sh(app, "go mod init app && go get "+published.String()+" "+strings.Join(neighbours, " ")+" && go run .",
		"GOPROXY=file://"+proxy+","+strings.TrimSpace(sh(app, "go env GOPROXY")), "GONOSUMDB="+published.Path,
		"GOFLAGS=-modcacherw "+os.Getenv("GOFLAGS"))
	if !strings.HasSuffix(out, "10 <nil>\n") {
		t.Errorf("it printed\n%s", out)
	}
}

// publish writes the files of a module proxy for the module in a directory.
func publish(t *testing.T, source, proxy string) {
	t.Helper()
	mod, err := os.ReadFile(filepath.Join(source, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	if err := zip.CreateFromDir(&archive, published, source); err != nil {
		t.Fatal(err)
	}
	versions := filepath.Join(proxy, published.Path, "@v")
	if err := os.MkdirAll(versions, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string][]byte{"list": []byte(published.Version + "\n"),
		published.Version + ".info": []byte(`{"Version":"` + published.Version + `"}`),
		published.Version + ".mod":  mod, published.Version + ".zip": archive.Bytes()} {
		if err := os.WriteFile(filepath.Join(versions, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}
