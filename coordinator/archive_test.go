package coordinator

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"chainmail/internal/disk"
)

// The directory of the log is a link. It stays one, and keeps what must outlive the log, also if a crash
// has interrupted the archive after the file that names the incarnation was moved.
func TestArchiveLogKeepsItsDirectory(t *testing.T) {
	for name, archive := range map[string]func(dir string) error{
		"whole": func(dir string) error { return ArchiveLog(dir, 2) },
		"interrupted": func(dir string) error {
			partial := filepath.Join(dir, "archive.retired.partial")
			return errors.Join(os.Mkdir(partial, 0o700),
				os.Rename(filepath.Join(dir, incarnationFile), filepath.Join(partial, incarnationFile)), finishArchiveLog(dir))
		},
	} {
		target, dir := t.TempDir(), filepath.Join(t.TempDir(), "raft")
		err := os.Symlink(target, dir)
		for _, file := range []string{clusterIDFile, minVersionFile, incarnationFile, "raft.db"} {
			err = errors.Join(err, writeLine(dir, file, "2"))
		}
		if err := errors.Join(err, archive(dir)); err != nil {
			t.Fatal(err)
		}
		for path, want := range map[string][]string{
			target:                                   {"archive.retired", clusterIDFile, minVersionFile},
			filepath.Join(target, "archive.retired"): {incarnationFile, "raft.db"},
		} {
			if got, err := (disk.OS{}).List(path); !slices.Equal(got, want) {
				t.Errorf("%s: got %q and %v in %s, want %q", name, got, err, path, want)
			}
		}
	}
}
