package disk

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestScratchWorksWithAndWithoutDirectory(t *testing.T) {
	dir, want := t.TempDir(), bytes.Repeat([]byte("abc"), scratchMemoryBytes/2)
	for tmp, wantErr := range map[string]error{dir: nil, filepath.Join(dir, "none"): ErrScratch} {
		t.Setenv("TMPDIR", tmp)
		var s Scratch
		w := io.NewOffsetWriter(&s, 0)
		w.Write(want[:1000])
		w.Write(want[1000:])
		if got, err := io.ReadAll(io.NewSectionReader(&s, 0, 1<<30)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %d bytes, %v, want the %d that were written", tmp, len(got), err, len(want))
		}
		if _, err := s.WriteAt([]byte{1}, maxScratchMemoryBytes); !errors.Is(err, wantErr) {
			t.Errorf("%s: beyond the limit of memory: got %v, want %v", tmp, err, wantErr)
		}
		s.Close()
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("got the files %v, want none", left)
	}
}

func TestScratchStopsBeforeTheKubeletEvicts(t *testing.T) {
	const total = 1000
	for _, x := range []struct {
		size, free int64
		want       bool
	}{{300, 200, false}, {300, 109, true}, {1, 105, false}, {5, 104, true}, {5, 50, false}} { // the last is no node's disk
		if got := causesEviction(x.size, x.free, total); got != x.want {
			t.Errorf("%+v: got %v", x, got)
		}
	}
}
