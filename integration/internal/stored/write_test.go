package stored

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"errors"
	"flag"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/pgtest"
)

var releaseToWrite = flag.String("release", "", "the `version` whose set TestWriteSet writes")

// TestWriteSet builds the program generate at a release, and stores what it writes in testdata.
func TestWriteSet(t *testing.T) {
	if *releaseToWrite == "" {
		t.Skip("needs -release")
	}
	i := slices.IndexFunc(writers, func(r process.Release) bool { return r.Version == *releaseToWrite })
	if i < 0 {
		t.Fatalf("%s is no release; add it to process.Releases first", *releaseToWrite)
	}
	release := writers[i]
	_, err := os.Stat(setPath(release))
	if _, isPinned := checksums[release.Version]; isPinned || !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("release %s has its set, which must never be written again", release.Version)
	}
	postgres := pgtest.StartInGate(t)
	generate := buildGenerator(t, release)
	set := t.TempDir()
	write := func(part string, args ...string) {
		if release == format7 {
			args = append(args, "-format7")
		}
		cmd := exec.CommandContext(t.Context(), generate, args...)
		cmd.Dir = filepath.Join(set, part)
		must(t, os.Mkdir(cmd.Dir, 0o700))
		run(t, cmd)
	}
	write("postgres", "-dsn", postgres.DSN())
	dump, err := postgres.Dump()
	must(t, err)
	must(t, os.WriteFile(filepath.Join(set, "postgres", "dump.sql"), dump, 0o600))
	write("pebble")

	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	must(t, errors.Join(w.SetComment(release.Commit), w.AddFS(os.DirFS(set)), w.Close()))
	must(t, os.WriteFile(setPath(release), archive.Bytes(), 0o644))
	t.Logf("wrote %s; add this line to checksums:\n%q: \"%x\",",
		setPath(release), release.Version, sha256.Sum256(archive.Bytes()))
}

// buildGenerator builds the present generator with the source of a release, and returns its path.
func buildGenerator(t *testing.T, release process.Release) string {
	const here = "./integration/internal/stored"
	source := t.TempDir()
	must(t, release.CheckOutWith(source, "../../..", here))
	binary := filepath.Join(t.TempDir(), "generate")
	// A paused run stores a stack trace. Without -trimpath, it would name directories of this machine.
	run(t, exec.CommandContext(t.Context(), "go", "build", "-C", source, "-trimpath", "-o", binary, here+"/generate"))
	return binary
}

func run(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}
