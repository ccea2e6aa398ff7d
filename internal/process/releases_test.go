package process

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"

	"golang.org/x/mod/semver"
)

// releaseLine matches an entry of Releases in the source.
var releaseLine = regexp.MustCompile(`\{Version: "([^"]+)", Commit: "([0-9a-f]{40})"\}`)

func releasesIn(source []byte) []Release {
	var found []Release
	for _, match := range releaseLine.FindAllStringSubmatch(string(source), -1) {
		found = append(found, Release{Version: match[1], Commit: match[2]})
	}
	return found
}

func TestReleasesAreInOrderAndInChangelog(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	previous := "0.0.0"
	for _, r := range Releases {
		if semver.Compare("v"+previous, "v"+r.Version) >= 0 {
			t.Errorf("got release %q after %s, want a higher version", r.Version, previous)
		}
		previous = r.Version
		if !regexp.MustCompile(`(?m)^## v?` + regexp.QuoteMeta(r.Version) + `( |$)`).Match(changelog) {
			t.Errorf("CHANGELOG.md has no section for release %s", r.Version)
		}
	}
}

// An upgrade test that fails must not be mended by moving or dropping the release that it starts from.
func TestReleasesKeepEveryCommittedEntry(t *testing.T) {
	source, err := os.ReadFile("releases.go")
	if err != nil {
		t.Fatal(err)
	}
	if got := releasesIn(source); len(got) == 0 || !slices.Equal(got, Releases) {
		t.Fatalf("got the entries %v in releases.go, want %v, each of the form %s", got, Releases, releaseLine)
	}
	if _, err := os.Stat("../../.git"); err != nil {
		t.Skip("this copy of the source has no git history")
	}
	history, err := exec.Command("git", "log", "--follow", "--patch", "--format=", "--", "releases.go").CombinedOutput()
	if err != nil {
		t.Fatalf("read the history of releases.go: %v\n%s", err, history)
	}
	for _, r := range releasesIn(history) {
		if !slices.Contains(Releases, r) {
			t.Errorf("release %s at commit %s was removed from Releases or changed; put it back", r.Version, r.Commit)
		}
	}
}
