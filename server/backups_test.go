package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/backup"
	"chainmail/internal/test/testenv"
)

const backupInterval = 10 * time.Second

// backingUp returns a cluster that has made its first backup into dir.
func backingUp(t *testing.T, members int, dir string) *scene {
	s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: members, Config: func(_ int, c *chainmail.Config) {
		c.Replicas = members
		c.Backup = chainmail.Backup{To: dir, Every: backupInterval}
	}})}
	s.until("the leader may be killed", func() bool { // the first member answers the commands
		if members > 1 && s.leader() == 0 {
			coordinator.Of(s.Node(0)).TransferLeadership()
		}
		return members == 1 || s.leader() != 0
	})
	s.awaitBackup()
	return s
}

// awaitBackup waits until the leader has a backup that began after the call.
func (s *scene) awaitBackup() {
	s.t.Helper()
	now := time.Now()
	s.until("a backup is made", func() bool {
		return slices.ContainsFunc(s.Any().Admin().Members(s.t.Context()),
			func(m admin.MemberStatus) bool { return m.Leader && m.Backup.Last.After(now) })
	})
}

func (s *scene) leader() (i int) {
	fmt.Sscanf(coordinator.Of(s.Any()).Status().LeaderID, "m%d", &i)
	return i
}

func TestRestoreAsOf(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		s := backingUp(t, 1, dir)
		own := filepath.Join(dir, s.placement().ClusterID)
		put := func(value string) {
			s.do("cluster kv put a " + value)
			s.do("cluster kv put b " + value)
			s.do("cluster counter add c 1")
			s.awaitBackup()
		}
		put("good")
		asOf := " --overwrite --yes --as-of " + time.Now().Format(time.RFC3339Nano)
		events := s.do("cluster events")
		put("oops")
		if got := s.do("cluster events"); got != events {
			t.Errorf("a backup has added events:\n%s", got)
		}
		s.expect("status", exitOK, "0s ago, in "+own)
		s.expect("snapshot list --limit 2 "+dir, exitOK, own, "1 older backup", "-since-")
		s.expect("snapshot restore "+dir+" kv a"+asOf, exitOK, "1 key restored")
		s.expect("kv get a", exitOK, "good")
		s.expect("kv get b", exitOK, "oops")
		s.expect("snapshot restore "+dir+" kv"+asOf, exitOK, "1 key restored")
		s.expect("counter get c", exitOK, "2")
		s.expect("snapshot restore --as-of 1h "+dir, exitUsage, "no backup", "the oldest began")
		s.expect("snapshot verify --as-of 0s "+dir, exitOK, "if you repeat the command, name that file")
		s.expect("snapshot restore "+dir+" --as-of "+time.Now().Add(time.Hour).Format(time.RFC3339), exitUsage, "in the future")
		s.expect("snapshot restore --as-of 2000-01-01T10:00:00 "+dir, exitUsage, "with its zone")
		s.expect("snapshot restore --as-of= "+dir, exitUsage, "--as-of") // an unset variable must not mean the newest
		s.expect("snapshot save s3://bucket/a.snap", exitUsage, "only files")
		s.expect("snapshot restore --as-of 1h monday.snap", exitUsage, "not a directory")
		s.expect("snapshot list "+t.TempDir(), exitUsage, "no scheduled backups")
		s.Stop(0)

		// The new cluster is empty, and has the newest backup.
		s = backingUp(t, 1, dir)
		s.expect("snapshot restore "+dir, exitUsage, "2 clusters", own)
		s.expect("snapshot restore "+own+asOf, exitOK, "3 keys restored")
		s.expect("counter get c", exitOK, "1")

		full, _ := filepath.Glob(own + "/*-full.snap")
		if err := os.Remove(full[0]); err != nil {
			t.Fatal(err)
		}
		s.expect("snapshot list "+own, exitOK, "unusable")
		s.expect("snapshot verify "+own, exitFailed, "needs backup number", "--as-of")
	})
}

func TestBackupsOutliveTheirLeader(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		s := backingUp(t, 3, dir)
		own := filepath.Join(dir, s.placement().ClusterID)
		s.do("cluster kv put a b")
		leader := s.leader()
		for i := range s.Len() {
			s.Delay(leader, i, 100*time.Millisecond) // so that a backup takes a while
		}
		unfinished := func() []string { all, _ := filepath.Glob(own + "/*.part"); return all }
		snapshots := func() int { return len(coordinator.Of(s.Node(0)).Placement().Delivery.Snapshots) }
		s.until("a backup runs", func() bool { return len(unfinished()) > 0 && snapshots() > 0 })
		part := unfinished()[0]
		s.Kill(leader)
		if err := os.WriteFile(part, nil, 0o600); err != nil { // a killed process would not have removed it
			t.Fatal(err)
		}
		if snapshots() == 0 {
			t.Error("the killed leader has left no snapshot running")
		}
		s.expect("status", exitUnhealthy, "s ago, in "+own)
		s.awaitBackup()
		s.expect("snapshot verify "+dir, exitOK, "based on", "kv")
		s.until("no snapshot runs", func() bool { return snapshots() == 0 })
		if left := unfinished(); len(left) > 0 {
			t.Errorf("%v is left", left)
		}
	})
}

// The destination is broken, so a new leader can learn the age only from the members.
func TestEveryMemberReportsFailingBackups(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "backups")
		s := backingUp(t, 3, dir)
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(dir, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2*backupInterval + 2*time.Second)
		s.expect("status", exitOK, "the last attempt to back up has failed", "not a directory")
		leader := s.leader()
		s.kill(leader)
		s.Restart(leader)
		time.Sleep(4 * backupInterval)
		s.expect("status", exitUnhealthy, "the last backup is 1m", "not a directory")
		s.expect("status --wait-ready", exitOK, "the last backup is 1m")
		for i := range s.Len() {
			got := map[string]float64{}
			for _, m := range s.Node(i).Admin().Metrics() {
				got[strings.TrimPrefix(m.Name, "chainmail_backup_")] = m.Value
			}
			age := time.Since(time.Unix(int64(got["last_success_timestamp_seconds"]), 0))
			if got["failing"] != 1 || age < time.Minute || age > 2*time.Minute {
				t.Errorf("m%d reports the age %s and failing %v, want a minute and 1", i, age, got["failing"])
			}
		}
	})
}

func TestDamagedBackupIsReportedAndReplaced(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		s := backingUp(t, 3, dir)
		s.do("cluster kv put a b")
		s.awaitBackup()
		full, _ := filepath.Glob(dir + "/*/*-full.snap")
		data, _ := os.ReadFile(full[0])
		copy(data[len(data)/2:], "\xff\xff\xff\xff")
		// The real time may not have advanced by a tick of the file system.
		if err := errors.Join(os.WriteFile(full[0], data, 0o600), os.Chtimes(full[0], time.Time{}, time.Now())); err != nil {
			t.Fatal(err)
		}
		s.expect("snapshot verify "+dir, exitFailed, "damaged")
		s.awaitBackup()
		s.expect("snapshot verify "+dir, exitOK, "kv")

		time.Sleep(2 * time.Second) // for the others to ask
		leader := s.leader()
		s.kill(leader)
		s.Restart(leader)
		s.awaitBackup()
		s.expect("status --wait-ready", exitOK, "a backup was damaged", filepath.Base(full[0]))
		isSet := func(m admin.Metric) bool { return m.Name == "chainmail_backup_damaged" && m.Value == 1 }
		if !slices.ContainsFunc(s.Node(0).Admin().Metrics(), isSet) {
			t.Error("the metric does not show the damage")
		}
	})
}

func TestBackupsNeverEndSilently(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		to := []string{t.TempDir(), ""}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(i int, c *chainmail.Config) {
			c.Replicas = 1
			c.Backup = chainmail.Backup{To: to[i], Every: backupInterval}
		}})}
		restart := func(destination string) {
			to[0] = destination
			s.Stop(0)
			s.Restart(0)
			s.do("cluster status --wait-ready")
			time.Sleep(2 * time.Second) // for the scheduler to notice that it leads
		}
		s.awaitBackup()
		dir := to[0]
		restart("")
		s.expect("status", exitUnhealthy, "backups have stopped", `to = "none"`)
		restart("none")
		s.expect("status", exitOK, "not scheduled")
		restart("")
		s.expect("status", exitOK, "not scheduled")

		restart(dir)
		s.Standby(1)
		s.expect("change plan --add m1 --remove m0", exitOK, "backups stop", "to m1")
		s.expect("change apply --add m1 --yes", exitOK, "Warning: backups stop")
	})
}

func TestBackupStopsNoChange(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		s := backingUp(t, 3, t.TempDir())
		apply := fmt.Sprintf("change apply --replicas 2 --yes --expect-version %d", s.placement().Version)
		s.awaitBackup()
		s.awaitBackup()
		s.expect(apply, exitOK)
	})
}

// Each member has its own directory, as below a mount point without its file system.
func TestBackupOnTheLeadersDiskDoesNotCount(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 3, Config: func(i int, c *chainmail.Config) {
			c.Backup = chainmail.Backup{To: filepath.Join(dirs[i], "mnt"), Every: backupInterval}
		}})}
		time.Sleep(time.Minute + backupInterval)
		s.expect("status", exitUnhealthy, "there is no backup", "no other member can read", "mount the same directory")

		leader := s.leader()
		if err := os.Symlink(filepath.Join(dirs[leader], "mnt"), filepath.Join(dirs[(leader+1)%3], "mnt")); err != nil {
			t.Fatal(err)
		}
		s.awaitBackup()
		s.expect("status", exitOK, "s ago")
	})
}

func TestBackupsGoOnAfterAnInterruptedRestore(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		s := backingUp(t, 1, dir)
		s.do("cluster kv put a good")
		s.awaitBackup()
		files, _ := filepath.Glob(dir + "/*/*.snap")
		good := files[len(files)-1]
		restore := s.holdRestore(dir + " kv")
		restore.kill()
		restore.expect(exitFailed)
		s.do("cluster kv put a half")
		s.do("cluster counter add c 7")
		s.awaitBackup()
		s.do("cluster counter add c 1")

		s.expect("snapshot restore "+dir+" kv", exitUsage, "may contain part", "-restoring.snap", "before the restore is "+good)
		s.expect("snapshot restore --overwrite --yes --as-of 0s "+dir+" counter c", exitOK, "1 key restored")
		s.expect("snapshot verify --as-of 0s "+dir, exitFailed, "during a restore")
		s.expect("counter get c", exitOK, "7")
		s.expect("snapshot restore --overwrite --yes "+good+" kv", exitOK)
		s.expect("kv get a", exitOK, "good")
		s.awaitBackup()
		s.expect("snapshot verify "+dir, exitOK)
	})
}

func TestSnapshotFromDuringARestoreSaysSo(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		s := backingUp(t, 1, dir)
		s.do("cluster kv put a b")
		s.do("cluster counter add c 1")
		s.awaitBackup()
		restore := s.holdRestore(dir + " kv")
		restore.kill()
		restore.expect(exitFailed)
		s.awaitBackup()
		files, _ := filepath.Glob(dir + "/*/*-restoring.snap")
		half := strings.TrimSuffix(files[0], "-restoring.snap") + ".copy"
		if err := os.Link(files[0], half); err != nil {
			t.Fatal(err)
		}

		s = s.another()
		s.expect("snapshot verify "+half, exitFailed, "during a restore")
		s.expect("snapshot restore "+half+" counter", exitOK, "1 key restored")
		s.expect("snapshot restore "+half+" kv", exitFailed, "1 key restored", "during a restore")
		s.expect("snapshot restore "+half, exitFailed, "during a restore")
	})
}

// The restore is into another cluster, so the one that makes the backups does not know of it.
func TestRetentionSparesAnOpenBackup(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: func(_ int, c *chainmail.Config) {
			c.Replicas = 1
			c.Backup = chainmail.Backup{To: dir, Every: backupInterval, Full: backupInterval, Keep: time.Second}
		}})}
		s.awaitBackup()
		for _, isByName := range []bool{false, true} {
			from := dir
			if files, _ := filepath.Glob(dir + "/*/*.snap"); isByName {
				from = files[len(files)-1]
			}
			open, err := backup.Open(t.Context(), from, backup.OpenOptions{})
			if err != nil {
				t.Fatal(err)
			}
			s.awaitBackup()
			s.awaitBackup()
			s.expect("snapshot verify "+open.Path, exitOK)
			open.Close()
			s.awaitBackup()
			if left, _ := filepath.Glob(open.Path + "*"); len(left) > 0 {
				t.Errorf("%v are left", left)
			}
		}
	})
}

func TestParseAsOf(t *testing.T) {
	now := time.Date(2027, 1, 5, 16, 0, 0, 0, time.UTC)
	for _, text := range []string{"2h", "2027-01-05T14:00:00Z", "2027-01-05 15:00:00+01:00", "2027-01-05T09:00-05:00",
		"2027-01-05T15:00:00.000+0100", "2027-01-05 15:00:00 +0100", "2027-01-05 15:00:00+01", "2027-01-05 14:00 UTC"} {
		if got, err := parseAsOf(text, now); err != nil || now.Sub(got) != 2*time.Hour {
			t.Errorf("%s: got %s, %v; want 14:00", text, got, err)
		}
	}
	for _, text := range []string{"-2h", "14:00", "2027-01-05", "2027-01-05 14:00:00", "1799157600",
		"2027-01-05 15:00 CET", "1/5/2027 14:00 UTC"} {
		if got, err := parseAsOf(text, now); err == nil {
			t.Errorf("%s: got %s, want an error", text, got)
		}
	}
}
