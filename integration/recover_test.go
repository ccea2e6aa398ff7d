package integration

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// replicasAmong returns how many replicas of a key are on some members.
func (c *cluster) replicasAmong(key string, ms []*process.Member) (n int) {
	c.t.Helper()
	for _, id := range c.locate("kv", key).Replicas {
		if slices.Contains(ids(ms), id) {
			n++
		}
	}
	return n
}

// Three of five voters are lost, two of them with their disks. The others recover the Raft cluster
// while a caller writes. The third one comes back with its old Raft log and is refused. Without
// that log it joins, and its copies count.
func TestRecover(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 5, process.Settings{Store: chainmail.StorePebble})
	want := c.writeKeys(20)
	lost, left := c.members[:3], c.members[3:]
	back := lost[0]
	served := map[string]string{}
	counter := ""
	for key, v := range want {
		if c.replicasAmong(key, left) >= 2 {
			served[key], counter = v, key
		}
	}
	if len(served) == 0 {
		t.Fatal("no key has a majority on the members that stay; use more keys")
	}
	expect(t, c, 1, "leads, so the log works", "operator", "recover", "--plan")

	for _, m := range lost {
		c.must(m.Kill())
	}
	for _, m := range lost[1:] {
		c.wipe(m)
	}
	c.client.SetEndpoints(c.endpoints())
	stop, wrote := make(chan struct{}), make(chan string)
	go func() { // it writes all the time to a key that has its majority
		last := served[counter]
		for {
			select {
			case <-stop:
				wrote <- last
				return
			default:
			}
			next := last + "."
			ctx, done := context.WithTimeout(context.Background(), waitTimeout)
			if _, err := c.client.Put(ctx, counter, []byte(next)); err != nil {
				t.Errorf("a write to %s fails: %v", counter, err)
			}
			done()
			last = next
			time.Sleep(5 * time.Millisecond) // limits the rate
		}
	}()

	var plan admin.RecoveryPlan
	c.until("there is a plan", func(context.Context) (bool, string) {
		out, talk, code := run(t, c, "operator", "recover", "--plan", "--format", "json")
		return code == 0 && json.Unmarshal([]byte(out), &plan) == nil, talk
	})
	if !slices.Equal(plan.Lost, ids(lost)) || !slices.Equal(plan.Voters, ids(left)) {
		t.Errorf("the plan is %+v", plan)
	}
	expect(t, c, exitUsage, "add --yes", "operator", "recover", "--why", "fire")
	expect(t, c, 0, "formed again", "operator", "recover", "--why", "fire", "--yes")
	close(stop)
	served[counter] = <-wrote
	want[counter] = served[counter]
	c.awaitPlacement("the log works", func(p *membership.Placement) bool {
		m, _ := p.Member(back.ID)
		return p.Recovered != nil && p.Recovered.Why == "fire" && m.Down
	})
	c.checkKeys(served)
	for key, v := range served {
		want[key] = v + " and more"
	}

	c.must(back.Start())
	if err := back.Wait(waitContext(t)); err == nil ||
		!strings.Contains(err.Error(), "the log was formed again without this member") ||
		!strings.Contains(err.Error(), `rename the "raft" directory`) {
		t.Errorf("a lost voter with its old log: %v", err)
	}
	c.must(os.Rename(filepath.Join(back.Data(), "raft"), filepath.Join(back.Data(), "raft.old")))
	c.must(back.Start())
	c.client.SetEndpoints(c.endpoints())
	c.awaitPlacement("it holds its keys again", func(p *membership.Placement) bool {
		m, _ := p.Member(back.ID)
		return !m.Down && !m.Refilling
	})
	expect(t, c, 0, "", "operator", "declare-lost", lost[1].ID, lost[2].ID, "--why", "fire", "--yes")
	expect(t, c, 0, "done", "change", "apply", "--remove", lost[1].ID, "--remove", lost[2].ID, "--yes")
	c.checkKeys(want)
}
