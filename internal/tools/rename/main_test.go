package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/mod/module"
)

func TestOnlyImportPathsChange(t *testing.T) {
	// In these files, PATH stands for the path of the module.
	files := map[string]string{
		"go.mod":       "module PATH\n",
		"trace/go.mod": "module PATH/trace\n\nrequire PATH VERSION\n\nreplace PATH => ..\n",
		"store/store.go": `package store

import (
	root "PATH"
	_ "PATH/store"
)

const (
	annotation = "shop/revision"
	schema     = "shop"
	hint       = "import PATH/store"
)
`,
		"README.md": "Import `PATH/store`, or `go get PATH@latest`. Run `helm install shop deploy`, then `rm shop/log`.\n",
	}
	before := fstest.MapFS{}
	for name, text := range files {
		before[name] = &fstest.MapFile{Data: []byte(strings.NewReplacer("PATH", "shop", "VERSION", "v0.0.0").Replace(text))}
	}
	root := t.TempDir()
	if err := os.CopyFS(root, before); err != nil {
		t.Fatal(err)
	}
	if err := renameModule(root, module.Version{Path: "nodot/shop", Version: "v1.2.3"}); err == nil {
		t.Error("got no error for a path that nobody can fetch")
	}
	to := module.Version{Path: "example.com/you/shop", Version: "v1.2.3"}
	if err := renameModule(root, to); err != nil {
		t.Fatal(err)
	}
	for name, text := range files {
		want := strings.NewReplacer("PATH", to.Path, "VERSION", to.Version).Replace(text)
		if got, err := os.ReadFile(filepath.Join(root, name)); err != nil || string(got) != want {
			t.Errorf("%s: got %v\n%s\nwant\n%s", name, err, got, want)
		}
	}
}
