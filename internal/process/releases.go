package process

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// Release is a released version of the project.
type Release struct {
	Version string // such as 0.1.0
	Commit  string // the full hash
}

// Releases lists the first release of each cluster version and format, and 0.6.1, from which users upgrade
// to 0.7.0. The oldest comes first. The tests of upgrades and of stored data run for each. Never change or
// remove a line: its users still have its data.
var Releases = []Release{
	{Version: "0.1.0", Commit: "174c94a2b4a4bb86c34075d36cb7f9c6d53c6c00"},
	{Version: "0.2.0", Commit: "da02b353fc9258c2e8e66546374590bebdec9255"},
	{Version: "0.4.0", Commit: "6bffa90eb441e84ce5cde7a4392d038a90f255b9"},
	{Version: "0.5.0", Commit: "6e02991a38a860645651e7b8ad9199000377309f"},
	{Version: "0.6.1", Commit: "725d261c239ff9d352b0381fbb901ea8ee421f3d"},
	{Version: "0.7.0", Commit: "651a6acdb09415415dca3326ab27a857ae0d73be"},
}

// CheckOutWith extracts the source of the release into dir, but takes the directory pkg from the
// source tree at root. So a program that is newer than the release can be built with its code.
func (r Release) CheckOutWith(dir, root, pkg string) error {
	if err := CheckOut(r.Commit, dir); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(dir, pkg)); err != nil {
		return err
	}
	return os.CopyFS(filepath.Join(dir, pkg), os.DirFS(filepath.Join(root, pkg)))
}

// CheckOut extracts the source of a commit into dir: the given paths, or the whole tree if there
// are none.
func CheckOut(commit, dir string, paths ...string) error {
	script := `git -C "$(git rev-parse --show-toplevel)" archive "$@" | tar -x -C "$0"`
	out, err := exec.Command("bash", append([]string{"-o", "pipefail", "-c", script, dir, commit}, paths...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("check out commit %s, which a shallow clone gets with git fetch --unshallow: %s: %w", commit, out, err)
	}
	return nil
}
