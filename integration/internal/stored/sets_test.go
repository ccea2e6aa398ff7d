package stored

import (
	"archive/zip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"chainmail/integration/internal/stored/shop"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// writers has the commits that have a set.
var writers = append([]process.Release{format7}, process.Releases...)

// checksums has the SHA-256 of each set, by release. Never change a line.
var checksums = map[string]string{
	"format7": "81ebcb7bf4ed69b02f435da56444facc9228a94722a6167f10cf53f32d41a008",
	"0.1.0":   "c0b4756c64ac04f95bb2b3280b43ec1ddda0717e038bdc896d3d7080b548628e",
	"0.2.0":   "062023b45b4a76dfc91e6b8c4bcb4553d86f78477d9d7ed8d2085f2b816803b5",
	"0.4.0":   "2515d8eaef4e79438dc0ca7bc7b6df5019b0038adc8ea6f0e5689562477a5fa8",
	"0.5.0":   "5c5a1880a2a99e114f7eae77bcb827fb68863c0311b0f97fae4e9e0726f9f3c2",
	"0.6.1":   "d5c234926e693d26405d675b08a9b0290ee31a7f4b3f28631d48e27173f86762",
	"0.7.0":   "329c7a4fe309bff29c47d497b748d88bf3da5a22df8c70bee69859803ed38ae0",
}

func TestEachReleaseHasItsOriginalSet(t *testing.T) {
	files, err := os.ReadDir("testdata")
	must(t, err)
	if n := len(writers); len(files) != n || len(checksums) != n {
		t.Errorf("got %d sets and %d checksums, want one for each of the %d releases", len(files), len(checksums), n)
	}
	for _, release := range writers {
		data, err := os.ReadFile(setPath(release))
		if err != nil {
			t.Fatalf("%v; integration/README.md says how to write the set of a new release", err)
		}
		if got, want := fmt.Sprintf("%x", sha256.Sum256(data)), checksums[release.Version]; got != want {
			t.Errorf("%s has the checksum %s, want %q; a set must never change", setPath(release), got, want)
		}
		if got := openSet(t, release).Comment; got != release.Commit {
			t.Errorf("%s was written by commit %s, want %s", setPath(release), got, release.Commit)
		}
	}
}

func setPath(release process.Release) string {
	return filepath.Join("testdata", release.Version+".zip")
}

func openSet(t *testing.T, release process.Release) *zip.ReadCloser {
	t.Helper()
	set, err := zip.OpenReader(setPath(release))
	must(t, err)
	t.Cleanup(func() { must(t, set.Close()) })
	return set
}

// extract copies a part of a set, "pebble" or "postgres", into a new directory.
func extract(t *testing.T, release process.Release, part string) (dir string, facts shop.Facts) {
	t.Helper()
	files, err := fs.Sub(openSet(t, release), part)
	must(t, err)
	dir = t.TempDir()
	must(t, os.CopyFS(dir, files))
	text, err := fs.ReadFile(files, "facts.json")
	must(t, err)
	must(t, json.Unmarshal(text, &facts))
	return dir, facts
}

// ofTier returns all releases in the nightly tier. Otherwise it leaves out those between 0.1.0 and the
// newest, so that the gate does not grow with each release.
func ofTier(releases []process.Release) []process.Release {
	if testenv.Nightly {
		return releases
	}
	first := slices.Index(releases, process.Releases[0])
	return slices.Concat(releases[:first+1], releases[len(releases)-1:])
}

// forEach runs f as a parallel subtest for each release.
func forEach(t *testing.T, releases []process.Release, f func(*testing.T, process.Release)) {
	t.Parallel()
	for _, release := range releases {
		t.Run(release.Version, func(t *testing.T) {
			t.Parallel()
			f(t, release)
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
