package store

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"
)

var update = flag.Bool("update", false, "write the files of the present format, if they are missing")

// TestFormats opens stores that earlier programs have written. Their files have four records of one key,
// and the WAL has not been copied to copies.db.
func TestFormats(t *testing.T) {
	present := fmt.Sprintf("testdata/format-%d.tar.gz", format)
	if _, err := os.Stat(present); errors.Is(err, fs.ErrNotExist) && *update {
		pack(t, present, filepath.Dir(withWAL(t, 4)))
	}
	files, _ := filepath.Glob("testdata/format-*.tar.gz")
	if _, err := os.Stat(present); err != nil {
		t.Errorf("run: go test ./engine/store -run TestFormats -update: %v", err)
	}
	for _, file := range files {
		dir := t.TempDir()
		unpack(t, file, dir)
		b, start := open(t, filepath.Join(dir, "copies.db"))
		if got := seqs(start.Saved); !maps.Equal(got, map[string]uint64{"k": 4}) {
			t.Errorf("%s has %v", file, got)
		}
		b.Close()
	}
}

func pack(t *testing.T, file, dir string) {
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	z := gzip.NewWriter(f)
	w := tar.NewWriter(z)
	if err := errors.Join(w.AddFS(os.DirFS(dir)), w.Close(), z.Close(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

func unpack(t *testing.T, file, dir string) {
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(r)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, filepath.Base(h.Name)), b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
