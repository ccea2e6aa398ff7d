package disk

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The parent of each new directory is synced, and no other one.
func TestMkdirAll(t *testing.T) {
	var synced []string
	defer func(was func(*os.File) error) { syncFile = was }(syncFile)
	syncFile = func(f *os.File) error {
		synced = append(synced, f.Name())
		return f.Sync()
	}
	top := t.TempDir()
	for range 2 {
		if err := MkdirAll(filepath.Join(top, "data", "raft"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{filepath.Join(top, "data"), top}; !slices.Equal(synced, want) {
		t.Errorf("synced %q, want %q", synced, want)
	}
}

func TestMkdirAllNamesADanglingLink(t *testing.T) {
	link := filepath.Join(t.TempDir(), "data")
	if err := os.Symlink(link+"-unmounted", link); err != nil {
		t.Fatal(err)
	}
	if err := MkdirAll(filepath.Join(link, "raft"), 0o700); err == nil || !strings.Contains(err.Error(), "mount its disk") {
		t.Errorf("got %v, want the remedy", err)
	}
}
