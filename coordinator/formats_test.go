package coordinator

import (
	"os"
	"path/filepath"
	"testing"

	"chainmail/internal/test/formats"
)

func TestFieldsOfRequestsAreListed(t *testing.T) {
	h := requestHandler{
		local:           new(local),
		discovery:       new(discovery),
		proposer:        new(proposer),
		divergenceCheck: new(divergenceCheck),
		fetcher:         new(fetcher),
		leader:          new(leader),
	}
	h.addHandlers()
	formats.Check(t, h.mux.Types())
}

func TestDamagedSmallFileIsAnError(t *testing.T) {
	readers := map[string]func(dir string) error{
		clusterIDFile:   func(dir string) error { _, err := SavedClusterID(dir); return err },
		minVersionFile:  func(dir string) error { _, err := OpenMinVersion(dir); return err },
		incarnationFile: func(dir string) error { return ArchiveLog(dir, 2) },
	}
	for name, read := range readers {
		for content, isDamaged := range map[string]bool{"": true, "\x00\x00": true, "\n": false, "1\n": false} {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := read(dir); (err != nil) != isDamaged {
				t.Errorf("%s with %q: got the error %v, want one: %t", name, content, err, isDamaged)
			}
		}
	}
}
