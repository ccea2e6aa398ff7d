package process

import (
	"fmt"
	"os/exec"
)

// releaseCommit is the git commit of the latest release, v0.1.0. Upgrade tests start from it,
// because members are upgraded from one release to the next.
const releaseCommit = "b14cc177c7aa"

// CheckOutRelease extracts the source of the latest release into dir, for upgrade tests: the given
// paths, or the whole tree if there are none.
func CheckOutRelease(dir string, paths ...string) error {
	script := `git -C "$(git rev-parse --show-toplevel)" archive "$@" | tar -x -C "$0"`
	out, err := exec.Command("bash", append([]string{"-o", "pipefail", "-c", script, dir, releaseCommit}, paths...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("check out commit %s, which a shallow clone gets with git fetch --unshallow: %s: %w", releaseCommit, out, err)
	}
	return nil
}
