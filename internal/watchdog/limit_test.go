//go:build linux

package watchdog

import (
	"syscall"
	"testing"
)

func TestMemoryOutsideTheRuntimeCounts(t *testing.T) {
	const limit, outside = 8 << 30, 256 << 20
	original := RuntimeLimit()
	var l ProcessLimit
	l.Set(limit)
	l.enforce()
	before := RuntimeLimit()
	b, err := syscall.Mmap(-1, 0, outside, syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE|syscall.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Munmap(b)
	l.enforce()
	if got := before - RuntimeLimit(); got < outside/2 || got > 2*outside {
		t.Errorf("the runtime's limit has fallen by %d bytes, want about %d", got, outside)
	}
	l.Reserve(limit / 2)
	if l.enforce(); RuntimeLimit() != limit/2 {
		t.Errorf("got the limit %d with a reserve, want %d", RuntimeLimit(), limit/2)
	}
	if l.Set(0); RuntimeLimit() != original {
		t.Errorf("got the limit %d afterwards, want %d", RuntimeLimit(), original)
	}
}
