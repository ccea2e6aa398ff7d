package integration

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
	"chainmail/server"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

// neighbours are modules that many services use beside this one.
var neighbours = []string{"go.opentelemetry.io/otel/sdk@v1.44.0", "google.golang.org/grpc@v1.82.0"}

// A copy of this module gets a path of its own, as the page for libraries says, and is published. A
// program fetches it next to other modules, and runs. Another one fetches only the module for tracing.
func TestGoGet(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	t.Parallel()
	source, proxy, app := copyOfSource(t), t.TempDir(), t.TempDir()
	command := code(t, "../docs/develop/libraries.md", "# Publish a library", "sh")
	published := module.Version{Path: submatches(`MODULE=(\S+)`, command)[0], Version: "v" + server.Version}
	tracing := module.Version{Path: published.Path + "/server/tracing", Version: published.Version}
	mustRun(t, source, command)
	if out := mustRun(t, source, "gofmt -l . && cd bench && go list -deps ./..."); strings.Contains(out, ".go\n") ||
		strings.Contains(out, "\nchainmail") {
		t.Errorf("after make module:\n%s", out)
	}
	publish(t, published, source, proxy)
	publish(t, tracing, filepath.Join(source, "server/tracing"), proxy)

	beside := "package main\n\nimport (\n"
	for _, n := range neighbours {
		path, _, _ := strings.Cut(n, "@")
		beside += "\t_ \"" + path + "\"\n"
	}
	goFile(t, app, "beside.go", beside+")\n")
	goFile(t, app, "main.go", code(t, filepath.Join(source, "README.md"), "An actor", "go"))
	// If the cache has a parent of a neighbour's path but not the neighbour, go get settles for that
	// parent at the first proxy, and never asks the second.
	mustRun(t, app, "go mod download "+strings.Join(neighbours, " "))
	env := append(ownModuleCache(t, "file://"+proxy), "GONOSUMDB="+published.Path)
	out := mustRun(t, app, "go mod init app && go get "+published.String()+" "+strings.Join(neighbours, " ")+" && go run .", env...)
	if !strings.HasSuffix(out, "10 <nil>\n") {
		t.Errorf("it printed\n%s", out)
	}
	mustRun(t, t.TempDir(), "go mod init traced && go get "+tracing.String(), env...)
}

// publish writes the files of a module proxy for the module in a directory.
func publish(t *testing.T, published module.Version, source, proxy string) {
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
