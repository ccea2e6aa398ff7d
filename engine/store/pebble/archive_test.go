package pebble

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"chainmail/engine/store"
	"chainmail/engine/store/internal/storetest"
	"chainmail/internal/disk"
	"chainmail/internal/test/testenv"
)

// mounted is a file system in which the directory "copies" is a mount point.
type mounted struct{ vfs.FS }

func (f mounted) Rename(from, to string) error {
	if from == "copies" {
		return syscall.EBUSY
	}
	return f.FS.Rename(from, to)
}

// The power fails before each operation of an archive. The store must then open either whole or empty, and
// an empty one must have a whole archive.
func TestArchiveOfAMountPointSurvivesAPowerFailure(t *testing.T) {
	files, r := vfs.NewCrashableMem(), rand.New(rand.NewPCG(testenv.Seed(t), 1))
	p, want := &place{dir: "copies", files: files}, storetest.Model{}
	s := p.must(t)
	check(t, write(t, s, want, 0, 10), p.backend.db.Flush(), write(t, s, want, 10, 10), s.Close())
	var crashes []*vfs.MemFS
	crash := func(errorfs.Op) error {
		for _, percent := range []int{0, 50, 100} {
			crashes = append(crashes, files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: r}))
		}
		return nil
	}
	p.backend.cfg.FS = mounted{errorfs.Wrap(files, errorfs.InjectorFunc(crash))}
	check(t, p.backend.Archive(t.Context(), store.ArchiveName))
	outcomes := map[string]int{}
	for _, files := range crashes {
		p := &place{dir: "copies", files: files}
		s := p.must(t)
		if s.Totals().Copies == 0 {
			check(t, s.Close())
			p.dir = "copies/archive.retired"
			s = p.must(t)
		}
		outcomes[p.dir]++
		check(t, want.Diff(s), s.Close())
	}
	if len(outcomes) != 2 {
		t.Errorf("got the copies in %v, want both outcomes", outcomes)
	}
}

// A link stays, so that the next store is on the same disk. Archives there do not take each other along.
func TestArchiveOfALink(t *testing.T) {
	p, target := newPlace(t), t.TempDir()
	check(t, os.Symlink(target, p.dir), os.Mkdir(filepath.Join(target, "lost+found"), 0o700))
	for _, name := range []string{store.LostName(1), store.ArchiveName, store.ArchiveName} {
		check(t, write(t, p.must(t), storetest.Model{}, 0, 10), p.backend.Archive(t.Context(), name))
	}
	s := p.must(t)
	if bytes, err := s.ArchiveBytes(t.Context()); bytes == 0 || err != nil || s.Totals().Copies != 0 {
		t.Errorf("got %d copies, an archive of %d bytes and %v, want only an archive", s.Totals().Copies, bytes, err)
	}
	check(t, s.DeleteArchive(t.Context()))
	names, err := disk.OS{}.List(target)
	archives := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !strings.HasPrefix(name, "archive.") })
	if err != nil || !slices.Equal(archives, []string{"archive.lost_1"}) || !slices.Contains(names, highWaterFile) {
		t.Errorf("got %q and %v, want the new store and the lost one", names, err)
	}
}

func TestNewDataDirectorySurvivesAPowerFailure(t *testing.T) {
	files, want := vfs.NewCrashableMem(), storetest.Model{}
	const dir = "var/data/copies"
	check(t, write(t, (&place{dir: dir, files: files}).must(t), want, 0, 10))
	checkAcknowledged(t, &place{dir: dir, files: files.CrashClone(vfs.CrashCloneCfg{})}, want)
}

// A store is moved while it is open, and Pebble looks for a table or creates one. It opens when it is back.
func TestMovedStoreCanBePutBack(t *testing.T) {
	intact, want := killed(t)
	read := func(p *place) error {
		// This is what Pebble reports if it has to open a table again.
		_, err := os.Stat(filepath.Join(p.dir, newest(intact, ".sst")))
		p.backend.corrupt(err)
		return p.backend.Err()
	}
	flush := func(p *place) error { // an empty mount point has taken the place of the directory
		check(t, os.Mkdir(p.dir, 0o700))
		_, err := p.backend.db.AsyncFlush() // Flush would never return, and keep the database open
		check(t, err)
		<-p.backend.ctx.Done()
		check(t, os.Remove(p.dir))
		return p.backend.Err()
	}
	for _, use := range []func(*place) error{read, flush} {
		p := placeWith(t, intact)
		s := p.must(t)
		check(t, os.Rename(p.dir, p.dir+".moved"))
		if err := use(p); !errors.Is(err, disk.ErrUnlinked) {
			t.Errorf("got %v, want ErrUnlinked", err)
		}
		check(t, s.Close())
		checkAcknowledged(t, placeWith(t, contents(t, p.dir+".moved")), want)
	}
}
