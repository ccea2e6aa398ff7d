package clustertest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"chainmail/internal/snapshot"
)

// rewrite writes a snapshot with the kept keys of another, and an edited header.
func rewrite(t *testing.T, path string, edit func(*snapshot.Head), keep func(snapshot.Key) bool) (string, error) {
	in := must(snapshot.Open(path))
	defer in.Close()
	var page snapshot.Page
	for k, err := range in.Keys() {
		if keep(must(k, err)) {
			page.Keys = append(page.Keys, k)
		}
	}
	edit(&in.Head)
	f := must(os.Create(filepath.Join(t.TempDir(), "rewritten.snap")))
	w := snapshot.NewWriter(f, in.Head, nil)
	return f.Name(), errors.Join(w.Write(&page), w.Close(), f.Close())
}
