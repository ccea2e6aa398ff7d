package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

const exitNoLeader, exitConflict, exitUsage, exitGaveUp = 3, 5, 2, 6

// writeKeys writes n keys and waits until every replica of each key has its value. It returns the
// values by key.
func (c *cluster) writeKeys(n int) map[string]string {
	c.t.Helper()
	out := map[string]string{}
	for i := range n {
		key := fmt.Sprint("key-", i)
		for _, v := range []string{"first", "last"} {
			out[key] = fmt.Sprint(v, " value of ", key)
			_, err := c.client.Put(waitContext(c.t), key, []byte(out[key]))
			c.must(err)
		}
	}
	for key := range out {
		c.until(key+" is everywhere", func(ctx context.Context) (bool, string) {
			es, err := api.Explain.At("kv", key).Call(ctx, c.client, nil)
			ok := err == nil && len(es) > 0
			for _, e := range es {
				ok = ok && e.Stamp == es[0].Stamp && e.Stamp != ""
			}
			return ok, fmt.Sprintf("%+v %v", es, err)
		})
	}
	return out
}

// checkKeys checks that every key has its value and accepts a new one.
func (c *cluster) checkKeys(want map[string]string) {
	c.t.Helper()
	for key, v := range want {
		b, _, err := c.client.Get(waitContext(c.t), key)
		if err != nil || string(b) != v {
			c.t.Fatalf("%s is %q, %v; want %q", key, b, err, v)
		}
		if _, err := c.client.Put(waitContext(c.t), key, []byte(v+" and more")); err != nil {
			c.t.Fatalf("put %s: %v", key, err)
		}
		if b, _, err := c.client.Get(waitContext(c.t), key); err != nil || string(b) != v+" and more" {
			c.t.Fatalf("%s is %q after a write, %v", key, b, err)
		}
	}
}

// checkBlocked checks that a key is not served, and that its explanation names the members that it waits
// for.
func (c *cluster) checkBlocked(key string, members ...string) {
	c.t.Helper()
	ctx, done := context.WithTimeout(context.Background(), time.Second)
	defer done()
	if b, _, err := c.client.Get(ctx, key); err == nil || errors.Is(err, rpc.ErrNotFound) {
		c.t.Errorf("%s is served as %q, %v", key, b, err)
	}
	es, err := api.Explain.At("kv", key).Call(waitContext(c.t), c.client, nil)
	c.must(err)
	for _, m := range members {
		found := false
		for _, e := range es {
			found = found || strings.Contains(e.Why, m)
		}
		if !found {
			c.t.Errorf("%s does not say that it waits for %s: %+v", key, m, es)
		}
	}
}

// Two of three members in memory are killed at once and come back empty. An operator declares their
// copies lost. The keys continue with the copies of the third member, and accept new writes.
func TestDeclareLost(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := startCluster(t, 3, process.Settings{})
	want := c.writeKeys(20)
	survivor, _ := c.leader()
	var lost []*process.Member
	for _, m := range c.members {
		if m != survivor {
			lost = append(lost, m)
		}
	}
	a, b := lost[0], lost[1]
	expect(t, c, 1, "nothing of it is lost", "operator", "declare-lost", a.ID, "--why", "test", "--yes")
	expect(t, c, 1, "no member m9", "operator", "declare-lost", "m9", "--why", "test", "--yes")
	expect(t, c, exitUsage, "--why", "operator", "declare-lost", a.ID)
	for _, m := range lost {
		c.must(m.Signal(syscall.SIGKILL))
	}
	for _, m := range lost {
		c.must(m.Kill())
	}
	c.client.SetEndpoints(c.endpoints())
	expect(t, c, exitNoLeader, "no", "operator", "declare-lost", a.ID, b.ID, "--why", "test", "--yes", "--timeout", "3s")
	for _, m := range lost {
		c.must(m.Start())
	}
	c.client.SetEndpoints(c.endpoints())
	c.awaitPlacement("both are refilling", func(p *membership.Placement) bool {
		x, _ := p.Member(a.ID)
		y, _ := p.Member(b.ID)
		return x.Refilling && y.Refilling && !x.Down && !y.Down
	})
	for key := range want {
		c.checkBlocked(key, a.ID, b.ID)
		break
	}
	p := c.placement()
	expect(t, c, 1, b.ID, "operator", "declare-lost", a.ID, "--why", "test", "--yes") // b may still have data
	expect(t, c, 1, survivor.ID, "operator", "declare-lost", a.ID, b.ID, survivor.ID, "--why", "test", "--yes")
	expect(t, c, exitConflict, "stale", "operator", "declare-lost", a.ID, b.ID, "--why", "test", "--yes", "--expect-version", "1")
	expect(t, c, exitUsage, "100.00 %, ~20 keys", "operator", "declare-lost", a.ID, b.ID, "--why", "test")
	var plan admin.LossPlan
	c.must(json.Unmarshal([]byte(expect(t, c, 0, "", "operator", "declare-lost", a.ID, b.ID, "--plan", "--format", "json")), &plan))
	if plan.Version != p.Version || len(plan.Members) != 2 || fmt.Sprint(plan.Others) != fmt.Sprint([]string{survivor.ID}) {
		t.Errorf("the plan at version %d is %+v", p.Version, plan)
	}
	if now := c.placement(); now.Version != p.Version || len(now.Lost) > 0 {
		t.Errorf("something was changed: %s, %+v", &now, now.Lost)
	}

	var l membership.Loss
	out := expect(t, c, 0, "", "operator", "declare-lost", a.ID, b.ID,
		"--why", "the power went", "--by", "me", "--yes", "--format", "json")
	c.must(json.Unmarshal([]byte(out), &l))
	if l.Version != p.Version+1 || len(l.Bans) != 2 || l.Why != "the power went" || l.By != "me" {
		t.Errorf("the loss is %+v", l)
	}
	c.awaitReady(c.members...)
	c.checkKeys(want)
	expect(t, c, 0, "", "status")
	again, err := api.DeclareLost.Call(waitContext(t), c.client,
		admin.LossRequest{Members: []string{b.ID, a.ID}, ExpectVersion: p.Version, By: "me", Why: "the power went"})
	if err != nil || again.Version != l.Version || len(c.placement().Lost) != 1 {
		t.Errorf("sent again it is %+v, %v", again, err)
	}
	expect(t, c, 1, "nothing of it is lost", "operator", "declare-lost", a.ID, b.ID, "--why", "the power went", "--yes")
}

// Two of five members are down, and an operator declares their copies lost. One comes back with its
// disk, but its old copies do not count. The other is removed.
func TestDeclareLostAndRemove(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startCluster(t, 5, process.Settings{Store: chainmail.StorePebble})
	want := c.writeKeys(60)
	a, b := c.members[3], c.members[4]
	for _, m := range []*process.Member{a, b} {
		c.must(m.Kill())
	}
	c.client.SetEndpoints(c.endpoints())
	c.awaitPlacement("both are down", func(p *membership.Placement) bool {
		x, _ := p.Member(a.ID)
		y, _ := p.Member(b.ID)
		return x.Down && y.Down
	})
	expect(t, c, exitGaveUp, "--accept quorums", "change", "apply", "--remove", a.ID, "--remove", b.ID, "--yes", "--timeout", "5s")
	expect(t, c, 0, "change apply --remove "+a.ID, "operator", "declare-lost", a.ID, b.ID, "--why", "fire", "--yes")
	expect(t, c, 0, "given up before", "operator", "declare-lost", a.ID, b.ID, "--why", "fire", "--yes")
	c.must(a.Start()) // it still has its old copies, but fills from the others
	c.client.SetEndpoints(c.endpoints())
	c.awaitPlacement("m4 holds its ranges again", func(p *membership.Placement) bool {
		m, _ := p.Member(a.ID)
		return m.Incarnation != 0 && !m.Refilling && !m.Down
	})
	expect(t, c, 0, "done", "change", "apply", "--remove", b.ID, "--yes")
	c.checkKeys(want)
	for key, v := range want {
		want[key] = v + " and more"
	}
	c.checkKeys(want)
}
