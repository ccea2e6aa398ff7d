package process

import (
	"fmt"
	"os/exec"
)

// baselineCommit is the git commit from which upgrade tests start. Until the first release, move it
// whenever a format changes. Afterwards it is the commit of the latest release.
const baselineCommit = "927fc83fb372"

// CheckOutBaseline extracts the source of the baseline commit into dir, for upgrade tests: the given
// paths, or the whole tree if there are none.
func CheckOutBaseline(dir string, paths ...string) error {
	return CheckOut(baselineCommit, dir, paths...)
}

// CheckOut is like CheckOutBaseline for any commit.
func CheckOut(commit, dir string, paths ...string) error {
	script := `git -C "$(git rev-parse --show-toplevel)" archive "$@" | tar -x -C "$0"`
	out, err := exec.Command("bash", append([]string{"-o", "pipefail", "-c", script, dir, commit}, paths...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("check out commit %s, which a shallow clone gets with git fetch --unshallow: %s: %w", commit, out, err)
	}
	return nil
}
