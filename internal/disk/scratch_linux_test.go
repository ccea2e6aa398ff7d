package disk

import (
	"errors"
	"io"
	"syscall"
	"testing"
)

func TestScratchLeavesHalfOfASmallDisk(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=40m"); err != nil {
		t.Skipf("needs root: %v", err)
	}
	defer syscall.Unmount(dir, 0)
	t.Setenv("TMPDIR", dir)
	var s Scratch
	defer s.Close()
	w, chunk := io.NewOffsetWriter(&s, 0), make([]byte, 1<<20)
	for written := 0; ; written++ {
		if _, err := w.Write(chunk); err != nil {
			if !errors.Is(err, ErrScratch) || written < 20 || written > 24 {
				t.Errorf("got %v after %d MiB, want ErrScratch after 20 to 24", err, written)
			}
			return
		}
	}
}
