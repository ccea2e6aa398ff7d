package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestReplicasFlag plans and makes changes of replica counts. An invalid value changes nothing, and
// the error says why.
func TestReplicasFlag(t *testing.T) {
	cluster := dev(t) // keeps one copy of each key at first
	for _, x := range []struct {
		code int
		want string // in the output, or in the messages
		args string
	}{
		{exitPreflight, "--accept replicas", "change plan --replicas kv=2"},
		{exitOK, "kv=2", "change plan --replicas kv=2 --accept replicas"},
		{exitChanges, "the plan has 1 step\n", "change plan --replicas kv=2 --detailed-exitcode --accept replicas"},
		{exitChanges, "the plan has 2 steps", "change plan --replicas kv=3 --detailed-exitcode --accept replicas"},
		{exitOK, "default=2", "change plan --replicas 2 --accept replicas"},
		{exitUsage, "--replicas kv=: write TYPE=N for one actor type", "change apply --replicas kv="},
		{exitUsage, "--replicas kv=two: write TYPE=N", "change plan --replicas kv=two"},
		{exitUsage, "--replicas =2: write TYPE=N", "change apply --replicas =2"},
		{exitUsage, "--add, --remove, --replace, --members, --weight or --replicas", "change apply"},
		{exitUsage, `the plan "plan.json" cannot be combined with`, "change apply plan.json --replicas kv=2"},
		{exitUsage, `the plan "plan.json" cannot be combined with`, "change apply plan.json --remove m1"},
		{exitFailed, "the replica count of type kv cannot be 0; 1 to 7 are allowed", "change apply --replicas kv=0"},
		{exitFailed, "the default replica count cannot be 8; 1 to 7 are allowed", "change plan --replicas 8"},
		{exitFailed, "the replica count of type kv is already 1", "change apply --replicas kv=1"},
		{exitFailed, "must name each type once", "change apply --replicas kv=2 --replicas kv=3"},
		{exitFailed, `no member has registered type "cart"`, "change apply --replicas cart=2"},
		{exitOK, "counter=2 kv=3", "change apply --replicas kv=3,counter=2 --accept replicas"},
		{exitOK, "counter=2,kv=3", "change list"},
		{exitFailed, "the replica count of type kv is already 3", "change plan --replicas kv=3"},
	} {
		code, out, msgs := cluster(strings.Fields(x.args)...)
		if code != x.code || !strings.Contains(out+msgs, x.want) {
			t.Errorf("%s: code %d, %s%s\nwant code %d and %q", x.args, code, out, msgs, x.code, x.want)
		}
	}
	_, plan, _ := cluster("change", "plan", "--replicas", "kv=2", "--format", "json")
	file := filepath.Join(t.TempDir(), "plan.json")
	if err := os.WriteFile(file, []byte(plan), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, out, msgs := cluster("change", "apply", file); code != exitOK || !strings.Contains(out, "kv=2") {
		t.Errorf("a plan in a file: code %d, %s%s", code, out, msgs)
	}
}

// A change that leaves keys with too few copies is refused. If the warning is accepted, it is still shown.
func TestApplyShowsWarnings(t *testing.T) {
	cluster := dev(t)
	const warning = "1 member cannot hold 3 replicas of each key"
	if code, _, msgs := cluster("change", "apply", "--replicas", "2"); code != exitPreflight {
		t.Fatalf("code %d, %s", code, msgs)
	}
	code, _, msgs := cluster("change", "apply", "--replicas", "kv=3", "--accept", "replicas")
	if code != exitOK || !strings.Contains(msgs, "Warning: "+warning) {
		t.Errorf("code %d, %s; want %q", code, msgs, warning)
	}
}
