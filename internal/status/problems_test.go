package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// healthyFacts describes the members a, b and c on the ring, and d, which is not on it.
func healthyFacts() facts {
	f := facts{Status: Status{Member: "a", ClusterID: "1", Leader: "a", Members: 4}, placement: &membership.Placement{}}
	for _, id := range []string{"a", "b", "c", "d"} {
		f.placement.Members = append(f.placement.Members, admin.Member{ID: id, State: membership.Active})
		f.activity.Members = append(f.activity.Members, admin.MemberStatus{Member: admin.Member{ID: id}, Reachable: true})
	}
	f.placement.Base = []ring.Member{{ID: "a"}, {ID: "b"}, {ID: "c"}}
	f.placement.Target = f.placement.Base
	return f
}

func TestEachProblemIsListedOnceWithItsRemedy(t *testing.T) {
	for _, c := range []struct {
		want string // the start of the only problem; "": none
		edit func(*facts)
	}{
		{"", func(*facts) {}},
		{"", func(f *facts) { f.activity.Members[3].Reachable = false }},
		{"", func(f *facts) { f.activity.Members[0].BrokenLinks = [][2]string{{"a", "d"}} }},
		{"bad: no cluster is known", func(f *facts) { f.ClusterID = "" }},
		{"bad: member a reaches no leader, so members cannot change: why", func(f *facts) { f.Leader, f.noLeader = "", "why" }},
		{"bad: two logs", func(f *facts) { f.Conflicts = []admin.Conflict{{Text: "two logs"}} }},
		{"bad: members b and c are down", func(f *facts) { f.Down, f.Refilling = []string{"b", "c"}, []string{"b"} }},
		{"bad: member b is declared lost", func(f *facts) { f.Down, f.placement.Members[1].GivenUp = []string{"b"}, true }},
		{"bad: the store is missing on b", func(f *facts) { f.Down, f.StoreMissing = []string{"b"}, []string{"b"} }},
		{"bad: member d is removed and down, with the only copies", func(f *facts) { f.Keepers = []string{"d"} }},
		{`notice: member b sets "non_voter", but keeps its vote`, func(f *facts) {
			f.placement.Members[1].NonVoter = true
			f.activity.Members[1].Role = "voter"
		}},
		{"bad: member b does not answer member a, but is not marked as down", func(f *facts) { f.activity.Members[1].Reachable = false }},
		{"bad: members are up, but cannot exchange data: b and c", func(f *facts) {
			f.activity.Members[1].BrokenLinks = [][2]string{{"b", "c"}}
		}},
		{"bad: the disk is full on c", func(f *facts) { f.activity.Members[2].Store.Full = true }},
		{"bad: member c cannot serve: why", func(f *facts) { f.activity.Members[2].Problem = "why" }},
		{`notice: index "mail" of type "user" is unavailable during its rebuild: the program on b finds`, func(f *facts) {
			f.placement.Builds = []membership.BuildState{{Build: membership.Build{Type: "user", Index: "mail"},
				IsRebuilding: true}}
			f.indexes = []admin.IndexStatus{{Type: "user", Index: "mail", Problem: "the program on b finds"}, {Index: "ready"}}
		}},
		{"notice: member b is starting, and trying", func(f *facts) {
			f.activity.Members[1].Phase = membership.Starting
			f.activity.Members[1].Code = 1
		}},
		{"bad: delivery is paused", func(f *facts) { f.placement.Delivery.Paused = true }},
		{"bad: calls fail", func(f *facts) { f.activity.Blocked = make([]admin.BlockedKey, 2) }},
		{"warning: member a is not ready: why", func(f *facts) { f.Checks = []admin.Check{{Why: "why"}, {Why: "its effect"}} }},
		{"warning: member b is refilling", func(f *facts) { f.Refilling = []string{"b"} }},
		{"warning: the ring has 0 members, 3 too few", func(f *facts) { f.MissingMembers = 3 }},
		{"notice: member a is on the ring and does not vote", func(f *facts) { f.awaitsVote = true }},
		{"", func(f *facts) { f.activity.Members[1].ClockOffset = admin.MaxClockOffset }},
		{"warning: the clock of member b differs from the others by -1h", func(f *facts) {
			f.activity.Members[1].ClockOffset = -time.Hour
		}},
		{"notice: member d keeps 5 MB of copies", func(f *facts) { f.activity.Members[3].Store.ArchiveBytes = 5e6 }},
		{"notice: member d keeps 1 MB of copies", func(f *facts) { f.activity.Members[3].Store.ArchiveBytes = 500 }},
		{"", func(f *facts) { f.Backup = &admin.BackupStatus{Every: time.Hour, Age: 3 * time.Hour} }},
		{"warning: there is no backup", func(f *facts) { f.Backup = &admin.BackupStatus{Every: time.Hour, Age: 4 * time.Hour} }},
		{"notice: some voters do not set backup.to", func(f *facts) {
			f.Backup = &admin.BackupStatus{}
			f.activity.Members[1].Role = "voter"
		}},
		{"warning: backups have stopped: the leader a", func(f *facts) {
			f.placement.Delivery.BackupRetention = -1
			f.activity.Members[0].Role = "voter"
		}},
		{"warning: a backup is damaged", func(f *facts) { f.Backup = &admin.BackupStatus{Damage: "x", Broken: true} }},
		{"notice: a backup was damaged", func(f *facts) { f.Backup = &admin.BackupStatus{Damage: "x"} }},
		{"notice: automatic removals are suspended", func(f *facts) { f.placement.RemovalsSuspended = true }},
		{"notice: another cluster answers", func(f *facts) { f.Conflicts = []admin.Conflict{{ClusterID: "2"}} }},
		{"notice: 2 calls failed in the last minute", func(f *facts) { f.activity.Load = []admin.CallInterval{{Failed: 2}} }},
		{"notice: adding d, removing b, c", func(f *facts) {
			f.Running = &membership.Change{Add: []string{"d"}, Remove: []string{"b", "c"}}
		}},
		{"notice: the change of members is paused", func(f *facts) { f.Running = &membership.Change{Paused: true} }},
		{"notice: member d is down, and not on the ring", func(f *facts) { f.Standbys = []string{"d"} }},
	} {
		f := healthyFacts()
		c.edit(&f)
		got := problemsOf(f)
		if len(got) != min(len(c.want), 1) {
			t.Errorf("got %+v, want only %q", got, c.want)
		}
		for _, p := range got {
			if !strings.HasPrefix(p.Level+": "+p.Text, c.want) || p.Next == "" && !p.IsNotice() {
				t.Errorf("got %+v, want %q with a remedy", p, c.want)
			}
		}
	}
}

func TestMostUrgentProblemIsFirst(t *testing.T) {
	f := healthyFacts()
	f.awaitsVote = true
	f.Refilling = []string{"b"}
	f.placement.Delivery.Paused = true
	f.Problems = problemsOf(f)
	var levels []string
	for _, p := range f.Problems {
		levels = append(levels, p.Level)
	}
	if want := []string{levelBad, levelWarning, levelNotice}; !slices.Equal(levels, want) {
		t.Errorf("got the levels %v, want %v", levels, want)
	}
	if got, want := f.Headline().Text, "Delivery is paused"; !strings.HasPrefix(got, want) {
		t.Errorf("got the summary %q, want %q", got, want)
	}
}

// withReplicas gives the keys of f three replicas, and those of the type cache the given number.
func withReplicas(f *facts, cache int) {
	f.placement.Ring = ring.Params{Hash: ring.HashV1, VNodes: 4}
	f.placement.Replicas = map[string]int{"": 3, "cache": cache, "default": 0, "printer": membership.Pinned}
	for i := range f.placement.Base {
		f.placement.Base[i].Weight = 1
	}
}

func TestUnavailableKeysPrecedeRaft(t *testing.T) {
	for _, c := range []struct {
		want                 string
		unreachable, ofCache int
	}{
		{"No key is available at member a: members b and c are unreachable", 2, 3},
		{"Some keys are unavailable at member a: member b is unreachable", 1, 1},
		{"Member a reaches no leader", 1, 3},
		{"Member a reaches no leader", 0, 3},
	} {
		f := healthyFacts()
		withReplicas(&f, c.ofCache)
		f.Leader = ""
		for i := range c.unreachable {
			f.activity.Members[1+i].Reachable = false
		}
		f.Problems = problemsOf(f)
		if got := f.Headline().Text; !strings.HasPrefix(got, c.want) {
			t.Errorf("got the summary %q, want %q", got, c.want)
		}
	}
}

func TestAdviceFitsTheOtherProblems(t *testing.T) {
	withStandby := func(edit func(*facts)) func(*facts) {
		return func(f *facts) {
			withReplicas(f, 3)
			f.Down = []string{"b"}
			f.placement.Members[3].State = membership.Standby
			edit(f)
		}
	}
	for _, c := range []struct {
		name, want, unwanted string
		edit                 func(*facts)
	}{
		{"a member is dead, and no leader records that", "start b again", "are up", func(f *facts) {
			f.activity.Members[1].Reachable = false
			f.activity.Members[0].BrokenLinks = [][2]string{{"a", "b"}}
		}},
		{"a removal is held back", "start b again", "apply --remove", func(f *facts) {
			f.Down = []string{"b"}
			f.HeldBack = membership.HeldBack{Check: "replicas", Remove: f.Down}
		}},
		{"too few members would remain", "apply --remove b --add NEW", "--retarget", func(f *facts) {
			withReplicas(f, 3)
			f.Down = []string{"b"}
		}},
		{"a standby fits", "apply --replace b=d false}", "NEW", withStandby(func(*facts) {})},
		{"one standby fits two", "--replace b=d --remove c --add NEW", "c=d", withStandby(func(f *facts) { f.Down = []string{"b", "c"} })},
		{"the standby is down", "--remove b", "--replace", withStandby(func(f *facts) { f.placement.Members[3].Down = true })},
		{"the standby has another zone", "--remove b", "--replace", withStandby(func(f *facts) { f.placement.Members[3].Zone = "z" })},
		{"the leader removes it", "--replace b=d --retarget", "NEW", withStandby(func(f *facts) {
			f.Running = &membership.Change{Remove: f.Down}
		})},
		{"its replacement is joining", "--remove b", "--replace", withStandby(func(f *facts) {
			f.Running = &membership.Change{Add: []string{"e"}, Remove: f.Down}
		})},
		{"there is no leader", "start b again", "apply --remove", func(f *facts) { f.Down, f.Leader = []string{"b"}, "" }},
		{"a joiner is down", "apply --remove d --retarget", "NEW", func(f *facts) {
			withReplicas(f, 3)
			f.placement.Target = append(f.placement.Target, ring.Member{ID: "d"})
			f.Down, f.Running = []string{"d"}, &membership.Change{Add: []string{"d"}}
		}},
		{"a joiner without copies is down too", "declare-lost b false}", "declare-lost b d", func(f *facts) {
			f.Down, f.StoreMissing = []string{"b", "d"}, []string{"b"}
			f.placement.Members[1].Down, f.placement.Members[3].Down = true, true
		}},
	} {
		f := healthyFacts()
		c.edit(&f)
		if got := fmt.Sprint(problemsOf(f)); !strings.Contains(got, c.want) || strings.Contains(got, c.unwanted) {
			t.Errorf("%s: got %s, want %q and no %q", c.name, got, c.want, c.unwanted)
		}
	}
}
