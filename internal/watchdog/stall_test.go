package watchdog

import (
	"errors"
	"testing"
)

func TestLook(t *testing.T) {
	var w Watch
	round := uint64(0)
	w.Loop("loop", func() uint64 { return round })
	check := func(what string, looks int) {
		t.Helper()
		if is, n, loop := w.Look(); is != what || n != looks || loop != (what == "loop") {
			t.Errorf("%q after %d looks, not %q after %d", is, n, what, looks)
		}
	}
	round++
	check("", 0)
	end := w.Begin("write")
	other := w.Begin("other write")
	check("other write", 1)
	other()
	check("write", 2)
	check("write", 3) // the loop may be waiting for the write
	round++
	end()
	check("", 0)
	check("loop", 1)
	check("loop", 2)
	round++
	check("", 0)
	var none *Watch
	none.Begin("write")()
	none.Loop("loop", nil)
}

// failingDisk fails each write, after it has looked at the Watch.
type failingDisk struct{ w *Watch }

func (d failingDisk) Write(file string, _ func() error) error {
	what, _, _ := d.w.Look()
	return errors.New(file + ": " + what)
}

func TestWriteIsWatchedOnTheDisk(t *testing.T) {
	w := new(Watch)
	w.Disk = failingDisk{w}
	if err := w.Write("raft", "a write", nil); err == nil || err.Error() != "raft: a write" {
		t.Errorf("got %v, want the error of the disk", err)
	}
}
