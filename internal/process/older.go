package process

import (
	"fmt"
	"os/exec"
)

// olderCommit is the commit from which upgrade tests start. After each release, set it to the
// commit of that release, because members are upgraded from one release to the next.
const olderCommit = "4fe5fb27083f"

// CheckOutOlder extracts the given paths of olderCommit into dir, or the whole tree if there are
// none.
func CheckOutOlder(dir string, paths ...string) error {
	script := `git -C "$(git rev-parse --show-toplevel)" archive "$@" | tar -x -C "$0"`
	out, err := exec.Command("bash", append([]string{"-o", "pipefail", "-c", script, dir, olderCommit}, paths...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("check out commit %s, which a shallow clone gets with git fetch --unshallow: %s: %w", olderCommit, out, err)
	}
	return nil
}
