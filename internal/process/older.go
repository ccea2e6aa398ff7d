package process

import (
	"fmt"
	"os/exec"
)

// olderCommit has the build from which tests upgrade. After each release, set it to the commit of that
// release: members are upgraded from one release to the next.
const olderCommit = "92d8bd0d04aa"

// CheckOutOlder writes the sources of the older build to a directory: some paths, or all.
func CheckOutOlder(dir string, paths ...string) error {
	script := `git -C "$(git rev-parse --show-toplevel)" archive "$@" | tar -x -C "$0"`
	out, err := exec.Command("bash", append([]string{"-o", "pipefail", "-c", script, dir, olderCommit}, paths...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("check out commit %s, which a shallow clone gets with git fetch --unshallow: %s: %w", olderCommit, out, err)
	}
	return nil
}
