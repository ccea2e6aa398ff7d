package server

import (
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
)

// saveOld starts three new members, and returns the snapshot of another cluster.
func (a *agents) saveOld() string {
	a.start("old", nil)
	a.expect("old", "bootstrap --voter old=old:1", exitOK)
	a.expect("old", "kv put greeting hello", exitOK)
	file := filepath.Join(a.t.TempDir(), "old.snap")
	a.expect("old", "snapshot save "+file, exitOK)
	for _, id := range []string{"n1", "n2", "n3"} {
		a.start(id, nil)
	}
	return file
}

func TestBootstrapFromBackupAsOfATime(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		dir := t.TempDir()
		old := backingUp(t, 1, dir)
		old.do("cluster kv put greeting good")
		old.awaitBackup()
		asOf := time.Now().Format(time.RFC3339Nano)
		old.do("cluster kv put greeting oops")
		old.awaitBackup()
		old.Stop(0)
		for _, id := range []string{"n1", "n2", "n3"} {
			a.start(id, nil)
		}
		a.expect("n1", bootstrapThree+" --from "+dir+" --as-of "+asOf, exitOK, "has begun with 1 key", "-since-")
		a.expect("n2", "kv get greeting", exitOK, "good")
	})
}

// The same members go through all mistakes, and must still begin with the snapshot afterwards.
func TestBootstrapFromSurvivesMistakes(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		file := a.saveOld()
		content, _ := os.ReadFile(file)
		content[len(content)/3] ^= 1
		if err := os.WriteFile(file+".damaged", content, 0o600); err != nil {
			t.Fatal(err)
		}
		from := bootstrapThree + " --from "
		a.expect("n1", bootstrapThree+" --from=", exitUsage, "--from is empty")
		a.expect("n1", bootstrapThree+" --as-of 2h", exitUsage, "no destination")
		a.expect("n1", from+"-", exitUsage, "standard input")
		a.expect("n1", from+"s3://key:secret@bucket", exitUsage, "credentials")
		a.expect("n1", from+file+".typo", exitFailed, "no such file", "nothing is loaded")
		a.expect("n2", "status --wait-ready --timeout 3s", exitGaveUp, "cannot use the snapshot")
		n2, _ := a.nodes.Load("n2")
		answer := serveAPI(n2.(*chainmail.Node), httptest.NewRequest("GET", "/readyz", nil))
		if text, _ := io.ReadAll(answer.Body); answer.StatusCode != 503 || strings.Contains(string(text), file) {
			t.Errorf("/readyz: got %s, %s, want 503 without the path", answer.Status, text)
		}
		a.expect("n2", "change apply --add n1 --yes --timeout 3s", exitUnhealthy, "no ring yet")
		a.expect("n2", bootstrapThree+" --if-needed --timeout 3s", exitGaveUp, "cannot use the snapshot")
		if err := syscall.Mkfifo(file+".fifo", 0o600); err != nil {
			t.Fatal(err)
		}
		a.expect("n2", from+file+".fifo", exitFailed, "not a regular file")
		a.expect("n2", from+file+".damaged", exitFailed, "damaged")
		a.expect("n3", from+file+" --as-of 2h", exitFailed, "not a directory")
		a.expect("n3", from+filepath.Dir(file), exitFailed, "no scheduled backups")
		a.expect("n1", from+file, exitOK, "has begun with 1 key from "+file)
		a.expect("n2", "kv get greeting", exitOK, "hello")
		a.expect("n2", from+file, exitConflict)
		a.expect("n2", from+file+" --if-needed", exitOK)
	})
}

func TestBootstrapGivesUpSnapshotThatCannotBeUsed(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		file := a.saveOld()
		a.expect("n1", bootstrapThree+" --from "+file+".typo", exitFailed)
		a.expect("n1", bootstrapThree, exitOK)
		a.expect("n1", "snapshot restore "+file, exitOK, "1 key restored")
	})
}

func TestConfiguredSnapshotNeverReplacesAnotherSilently(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		file := a.saveOld()
		a.start("set", func(c *chainmail.Config) { c.BootstrapFrom = file })
		a.expect("set", "bootstrap --voter set=set:1 --from "+file+".other", exitFailed, "bootstrap_from")
		both := "bootstrap --voter set=set:1 --voter n1=n1:1"
		a.expect("n1", both, exitFailed, `the same "bootstrap_from"`)
		a.expect("n1", both+" --from "+file+".other", exitFailed, `the same "bootstrap_from"`)
		a.expect("set", both, exitOK)
		a.expect("set", "kv get greeting", exitOK, "hello")
	})
}

func TestMemberWithoutTheConfiguredSnapshotFormsNoEmptyCluster(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		file := a.saveOld()
		for id, from := range map[string]string{"a": "", "b": file, "c": file} {
			a.start(id, func(c *chainmail.Config) {
				c.BootstrapExpect = 3
				c.RetryJoin = []string{"a:1", "b:1", "c:1"}
				c.BootstrapFrom = from
			})
		}
		a.expect("a", "status --wait-ready --timeout 30s", exitGaveUp, `the same "bootstrap_from"`)
	})
}

func TestFounderWaitsForItsFile(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		file := a.saveOld()
		n1, _ := a.nodes.Load("n1")
		log := coordinator.Of(n1.(*chainmail.Node))
		moved := make(chan error)
		go func() { // between the verification and the loads
			err := log.Await(t.Context(), func(p *membership.Placement) bool { return p.Founding.IsPlanned() })
			if err == nil {
				err = os.Rename(file, file+".away")
			}
			moved <- err
		}()
		a.expect("n1", bootstrapThree+" --from "+file, exitFailed, "each voter must find", "keeps trying")
		if err := <-moved; err != nil {
			t.Fatal(err)
		}
		a.expect("n1", bootstrapThree, exitFailed, "load "+file+" already")
		a.expect("n1", bootstrapThree+" --from "+file+".away", exitFailed, "load "+file+" already")
		if err := os.Rename(file+".away", file); err != nil {
			t.Fatal(err)
		}
		a.expect("n2", bootstrapThree+" --from "+file, exitOK)
		a.expect("n3", "kv get greeting", exitOK, "hello")
	})
}

func TestSnapshotIsCorrectedRightAfterARestart(t *testing.T) {
	withAgents(t, func(t *testing.T, a *agents) {
		file, dir := a.saveOld(), t.TempDir()
		restart := func() {
			for _, id := range []string{"n1", "n2", "n3"} {
				a.net.Kill(id)
				a.start(id, func(c *chainmail.Config) {
					c.DataDir = filepath.Join(dir, id)
					c.Store = chainmail.StorePebble
				})
			}
		}
		restart()
		a.expect("n1", bootstrapThree+" --from "+file+".typo", exitFailed, "nothing is loaded")
		restart()
		a.expect("n1", bootstrapThree+" --from "+file, exitOK, "has begun with 1 key")
	})
}
