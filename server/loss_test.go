package server

import (
	"path/filepath"
	"strings"
	"testing"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/save"
	"chainmail/internal/test/testenv"
)

// At each step from the loss of a key's majority to its next answer, the errors name the next command.
func TestWaitingKeyNamesTheNextStep(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		oneVoter := func(i int, c *chainmail.Config) { c.NonVoter = i > 0 }
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1, Config: oneVoter})}
		s.expect("kv put k v", exitOK) // first, because a quorum of three need not include m0
		s.Add(2)
		s.expect("status", exitOK) // starts the measuring of calls
		s.Kill(1, 2)
		s.down(1)
		s.down(2)
		s.expect("kv get k", exitUnhealthy, "start or reconnect m1, m2", "cluster operator declare-lost m1 m2")
		s.expect("status", exitUnhealthy, "m1 and m2 are down", "permanently: cluster operator declare-lost m1 m2",
			`calls fail, for example those to kv "k"`)
		if plan := s.do("cluster operator declare-lost m1 m2 --plan"); strings.Contains(plan, "all others") {
			t.Errorf("got a plan with a type that has no keys:\n%s", plan)
		}
		const remove = "change apply --remove m1,m2"
		s.expect("operator declare-lost m1 m2 --why fire --yes", exitOK, "stay unavailable until you run: cluster "+remove)
		s.expect("kv get k", exitUnhealthy, "declared lost", remove)
		s.expect("status", exitUnhealthy, "Next:  cluster "+remove)
		s.expect(remove+" --yes", exitOK)
		s.expect("kv get k", exitOK)
	})
}

// The other members may know no key, although the lost ones have acknowledged the first.
func TestLossPlanWithoutKnownKeysShowsTheRisk(t *testing.T) {
	var out strings.Builder
	lossTable(&out, admin.LossPlan{Types: []admin.LossOfType{{Type: "kv", Replicas: 3, Behind: 1}}})
	if want := "100.00 %"; !strings.Contains(out.String(), want) {
		t.Errorf("got the plan\n%s\nwant one with %s", &out, want)
	}
}

func TestSnapshotWithoutLeaderFails(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		threeVoters := func(i int, c *chainmail.Config) { c.NonVoter = i > 2 }
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 3, Replicas: 5, Config: threeVoters})}
		s.Add(2)
		s.expect("kv put k v", exitOK)
		file := filepath.Join(t.TempDir(), "snapshot")
		s.expect("snapshot save "+file, exitOK)
		s.Kill(1, 2) // each key keeps a majority, but Raft does not
		rescued := file + save.UncoordinatedSuffix
		s.expect("snapshot save --overwrite "+file, exitNoLeader, rescued, "durable messages may be lost or run again")
		s.expect("snapshot verify "+file, exitOK)
		s.expect("snapshot verify "+rescued, exitFailed, "durable messages may be lost or run again", "kv")

		s = &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 1})}
		s.expect("snapshot restore "+rescued, exitFailed, "1 key restored", "durable messages may be lost or run again")
		s.expect("kv get k", exitOK, "v")
	})
}
